/**
 * `deno task verify kubernetes -- [FLAGS]`: runs a real API server and
 * controller manager on three members, kills the leader repeatedly, and reports
 * the members' resource usage. `contrib/etcd/docs/kubernetes.md` has the
 * checks.
 *
 *     --store balsa|etcd           default: balsa
 *     --runtime deno|bun|node|exe  default: deno
 *     --kills N                    default: 20
 *
 * The output of all programs stays in `dist/kubernetes`.
 *
 * @module
 */
import { mkdirSync, rmSync } from "node:fs";
import process from "node:process";
import { parseArgs } from "node:util";
import * as z from "zod";
import { messageOf } from "../../../../../src/contracts/errors.ts";
import { requires } from "../../../../../tests/support/requires.ts";
import { buildServer } from "../../support/e2e/program.ts";
import { ControlPlane } from "./control_plane.ts";
import { Scenario } from "./scenario.ts";
import { Store } from "./store.ts";

/** A failed comparison of thousands of objects is longer than this. */
const MAX_ERROR_LINES = 30;

const options = z.object({
  store: z.enum(["balsa", "etcd"]),
  runtime: z.enum(["deno", "bun", "node", "exe"]),
  kills: z.coerce.number().int().min(2),
}).parse(
  parseArgs({
    options: {
      store: { type: "string", default: "balsa" },
      runtime: { type: "string", default: "deno" },
      kills: { type: "string", default: "20" },
    },
  }).values,
);

const LOGS = `dist/kubernetes/${options.store}-${options.runtime}`;

if (requires("linux", "kubernetes").skip) process.exit(1);
if (options.store === "etcd" && requires("etcd").skip) process.exit(1);
// The programs end in the handlers of `exit`.
process.once("SIGTERM", () => process.exit(143));
process.once("SIGINT", () => process.exit(130));
rmSync(LOGS, { recursive: true, force: true });
mkdirSync(LOGS, { recursive: true });
const store = await Store.create(
  options.store === "etcd" ? "etcd" : buildServer(options.runtime),
  LOGS,
);
process.exit(await run(store) ? 0 : 1);

/** Returns true if all checks pass. */
async function run(store: Store): Promise<boolean> {
  const began = performance.now();
  await Promise.all(store.ids.map((id) => store.start(id)));
  const plane = await ControlPlane.start(store, LOGS);
  const scenario = new Scenario(store, plane);
  let isRight = true;
  console.log(`${"elapsed".padStart(15)}${"members".padStart(9)}`);
  for (const [claim, step] of scenario.steps(options.kills)) {
    const failure = await Promise.try(step).then(() => {}, messageOf);
    isRight &&= failure === undefined;
    const times = [performance.now() - began, store.usage.processorMs]
      .map((ms) => seconds(ms).padStart(9)).join("");
    console.log(
      `${failure === undefined ? "ok    " : "FAILED"}${times}  ${claim}`,
    );
    if (failure !== undefined) console.error(excerpt(failure));
  }
  const { peakBytes, processorMs, startMs } = store.usage;
  const slowest = scenario.slowestMs.toSorted((a, b) => a - b).map(seconds);
  console.log(`
CPU time of the members:       ${seconds(processorMs)}
  without their starts:        ${seconds(processorMs - startMs)}
Peak memory of the members:    ${Math.round(peakBytes / 2 ** 20)} MiB
Slowest update around a kill:  ${slowest[0]} to ${slowest.at(-1)}`);
  if (!isRight) console.error(`The output of the programs is in ${LOGS}`);
  return isRight;
}

/** Leaves out the equal lines of a comparison. */
function excerpt(message: string): string {
  const lines = message.split("\n").filter((line) => /^(?! {4})./.test(line));
  return lines.slice(0, MAX_ERROR_LINES).join("\n");
}

function seconds(ms: number): string {
  return `${(ms / 1000).toFixed(1)} s`;
}
