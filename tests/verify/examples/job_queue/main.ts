/**
 * `deno task verify operator`: runs random sequences of operations and crashes
 * on real processes of the job queue, and checks what its clients see. Prints
 * one line for each seed, and exits with 1 if one has failed.
 *
 * @module
 */
import { copyFileSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { messageOf } from "../../../../src/contracts/errors.ts";
import { executableOf } from "../../../../tools/programs.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { Clients } from "../../../support/e2e/examples/job_queue/clients.ts";
import { Sequence } from "./sequence.ts";
import {
  Servers,
  SOURCE,
} from "../../../support/e2e/examples/job_queue/servers.ts";

const USAGE = `deno task verify operator -- --seeds A..B [--parallel N]

The logs, the history and the data of a seed that fails stay in dist/operator.`;

/** A build during the run must not replace the program. */
const executable = join(temporaryDirectory(), "queue");
const running = new Set<Servers>();

/** Returns true if the seed has passed. */
async function runSeed(seed: number): Promise<boolean> {
  const began = performance.now();
  const directory = resolve(`dist/operator/${seed}`);
  rmSync(directory, { recursive: true, force: true });
  const programs = [[executable]];
  const servers = await Servers.create({ directory, programs });
  // The processes live for seconds, too short for the optimizing JIT to pay
  // off.
  servers.env.BUN_JSC_useDFGJIT = "0";
  const clients = new Clients(servers, seed, 0.3);
  const sequence = new Sequence(seed, servers, clients);
  running.add(servers);
  const failure = await sequence.run()
    .finally(() => Promise.all([clients.stop(), servers.close()]))
    .then(() => undefined, messageOf);
  running.delete(servers);
  const seconds = ((performance.now() - began) / 1_000).toFixed(0);
  const counts =
    `${clients.successes} requests succeeded, ${clients.failures.length} failed`;
  const summary = `${seconds} s, ${counts}: ${sequence.steps.join(", ")}`;
  if (failure === undefined) {
    console.log(`seed ${seed} ok, ${summary}`);
    rmSync(directory, { recursive: true });
    return true;
  }
  const calls = clients.history.calls.map((call) => JSON.stringify(call));
  writeFileSync(join(directory, "history.jsonl"), calls.join("\n"));
  writeFileSync(join(directory, "requests.log"), clients.failures.join("\n"));
  writeFileSync(
    join(directory, "servers.log"),
    `${servers.log.join("\n")}\n${failure}\n`,
  );
  const [reason] = failure.split("\n");
  console.log(`seed ${seed} FAILED, ${summary}: ${reason} (see ${directory})`);
  return false;
}

const { values } = parseArgs({
  options: {
    seeds: { type: "string", default: "" },
    parallel: { type: "string", default: "4" },
  },
});
const [, first, last = first] =
  /^(\d{1,9})(?:\.\.(\d{1,9}))?$/.exec(values.seeds) ?? [];
const count = Number(last) - Number(first) + 1;
if (!(count > 0) || !/^[1-9]\d?$/.test(values.parallel)) {
  console.error(USAGE);
  process.exit(2);
}
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.on(signal, async () => {
    await Promise.allSettled([...running].map((servers) => servers.close()));
    process.exit(130);
  });
}
copyFileSync(executableOf(SOURCE), executable);
let [next, passed] = [Number(first), 0];
await Promise.all(Array.from({ length: Number(values.parallel) }, async () => {
  while (next <= Number(last)) if (await runSeed(next++)) passed++;
}));
console.log(`${passed} of ${count} sequences have passed`);
process.exit(passed === count ? 0 : 1);
