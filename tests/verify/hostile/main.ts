/**
 * `deno task verify hostile`: attacks the Raft ports of a cluster under load.
 * Exits with 0 if no member ended or used too much memory, the leader stayed
 * the same and no acknowledged write was lost, otherwise with 1.
 *
 * With `--growth`, it instead replaces each part of the calls in
 * `tests/support/hostile/targets.ts` with long, repetitive and deeply nested
 * values. It fails if four times the size takes more than nine times the CPU
 * time, and more than 25 ms. `--only NAME` selects calls. Add a call for each
 * new method or route.
 *
 * @module
 */
import { once } from "node:events";
import process from "node:process";
import { parseArgs } from "node:util";
import { Worker } from "node:worker_threads";
import { requires } from "../../support/requires.ts";
import { isTransport } from "../../support/e2e/examples/kv/cluster.ts";
import { buildProgram, isForm } from "../../support/e2e/examples/kv/program.ts";
import { checkGrowth } from "./growth.ts";
import { runHostile } from "./hostile.ts";
import { startObject } from "./object_member.ts";
import { attackRoutes } from "./routes.ts";
import type { Work } from "./thread.ts";

const USAGE = `deno task verify hostile -- [--runtime deno|bun|node|exe|workerd]
  [--transport tcp|http|websocket] [--tls] [--frames N] [--rate FRAMES_PER_SECOND]
  [--connections N] [--seed N] [--routes] [--growth [--only NAME]]

--routes attacks rpcApp and the data routes instead, on deno, bun or node.
--growth checks instead that the cost of a value is linear in its size, on deno.
--runtime workerd needs --transport websocket. It attacks a witness in a Durable
Object beside two servers on Deno. --tls is only for tcp and http.`;

async function inThread<T>(work: Work): Promise<T> {
  const url = new URL("./thread.ts", import.meta.url);
  const thread = new Worker(url, { workerData: work });
  try {
    // Rejects if the thread throws.
    const [result] = await once(thread, "message");
    return result;
  } finally {
    await thread.terminate();
  }
}

/** Returns the exit code. */
function report(violations: readonly string[]): number {
  for (const it of violations) console.error(`violation: ${it}`);
  return violations.length === 0 ? 0 : 1;
}

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      runtime: { type: "string", default: "deno" },
      transport: { type: "string", default: "tcp" },
      tls: { type: "boolean", default: false },
      frames: { type: "string", default: "2000000" },
      rate: { type: "string", default: "1000000" },
      connections: { type: "string", default: "10000" },
      seed: { type: "string", default: `${Date.now() % 1_000_000}` },
      routes: { type: "boolean", default: false },
      growth: { type: "boolean", default: false },
      only: { type: "string" },
      help: { type: "boolean", default: false },
    },
  });
  const { runtime, transport } = values;
  const [frames = 0, rate = 0, connections = 0, seed = 0] = [
    values.frames,
    values.rate,
    values.connections,
    values.seed,
  ].map(Number);
  const hasObject = runtime === "workerd";
  const form = hasObject ? "deno" : runtime;
  const isValid = isForm(form) &&
    isTransport(transport) &&
    (transport === "websocket" ? !values.tls : !hasObject) && rate > 0 &&
    [frames, rate, connections, seed].every(Number.isSafeInteger);
  if (values.help || !isValid) {
    console.error(USAGE);
    return values.help ? 0 : 2;
  }
  if (values.growth) return report(await checkGrowth(values.only));
  if (values.routes) {
    if (hasObject || form === "exe") throw new Error(USAGE);
    console.log(`runtime ${runtime}, seed ${seed}`);
    return report(await attackRoutes(form, seed));
  }
  if (hasObject && requires("procps").skip) return 1;
  const security = values.tls ? " with TLS" : "";
  console.log(
    `runtime ${runtime}, transport ${transport}${security}, seed ${seed}`,
  );
  const { violations, ...counts } = await runHostile({
    program: buildProgram(form),
    startWitness: hasObject ? startObject : undefined,
    transport,
    hasTls: values.tls,
    seed,
    frames,
    rate,
    connections,
    calmWrites: 2_000,
    // In the thread of the clients, attackers would delay the measured writes.
    attackers: {
      breakWebSockets: (...args) => inThread(["breakWebSockets", ...args]),
      sendFrames: (...args) => inThread(["sendFrames", ...args]),
      openConnections: (...args) => inThread(["openConnections", ...args]),
    },
    report: (line) => console.log(line),
  });
  for (const violation of violations.slice(0, 50)) {
    console.error(`violation: ${violation}`);
  }
  console.log(JSON.stringify(counts));
  return violations.length === 0 && counts.hasKeptLeader ? 0 : 1;
}

try {
  process.exit(await main());
} catch (error) {
  console.error(error instanceof Error ? error.message : error);
  process.exit(1);
}
