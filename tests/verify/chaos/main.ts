/**
 * `deno task chaos`: kills and pauses real processes under load. With
 * `--network`, also cuts their connections and fills their disks. Exits with 0
 * if all checks passed and the cluster served again in time, otherwise with 1.
 *
 * It writes self-checking values from 0 bytes to 1 MiB. It fails if a value
 * comes back damaged, if the clients' history is not linearizable, or if
 * recovery takes too long or too many elections. Pass `--busy` to relax the
 * recovery limits on a loaded computer.
 *
 * `--network` uses an MTU of 1,500. It needs Linux with `ip`, `tc`, `unshare`,
 * `nsenter` and permission to create namespaces. Delaying packets also needs
 * `sch_netem`, or `vde-switch` and `vde-wirefilter`. Combining `--tls` with
 * `--transport websocket` needs nginx and excludes `--network`.
 *
 * @module
 */
import { parseArgs } from "node:util";
import process from "node:process";
import { requires } from "../../support/requires.ts";
import { isTransport } from "../../support/e2e/examples/kv/cluster.ts";
import { buildProgram, isForm } from "../../support/e2e/examples/kv/program.ts";
import { bundleOf } from "../../../tools/programs.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import { runFaults } from "../../support/chaos/fault_run.ts";
import { DELAY_FAULT } from "../../support/chaos/faults.ts";
import { isSandboxed, runInSandbox } from "../../support/e2e/network.ts";

const USAGE = `deno task chaos [--network] [--faults WORDS,WORDS]
  [--runtime deno|bun|node|exe|mixed]
  [--transport tcp|http|websocket] [--tls] [--storage wal|sqlite|deno-kv]
  [--seconds N] [--seed N] [--clients N] [--busy]

With --runtime mixed, each member runs on another runtime. --tls turns on mutual
TLS between the members. With websocket, it puts nginx with TLS between them
instead, and cannot be combined with --network.
--busy is for a machine that also runs other programs:
elections and slow writes do not fail the run.`;

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      runtime: { type: "string", default: "deno" },
      transport: { type: "string", default: "tcp" },
      storage: { type: "string", default: "wal" },
      tls: { type: "boolean", default: false },
      seconds: { type: "string", default: "300" },
      seed: { type: "string", default: `${Date.now() % 1_000_000}` },
      clients: { type: "string", default: "8" },
      network: { type: "boolean", default: false },
      busy: { type: "boolean", default: false },
      faults: { type: "string", default: "" },
      help: { type: "boolean", default: false },
    },
  });
  const { runtime, storage, transport } = values;
  const hasProxy = transport === "websocket" && values.tls;
  if (
    values.help || !(runtime === "mixed" || isForm(runtime)) ||
    !isTransport(transport) || (hasProxy && values.network) ||
    (storage === "deno-kv" && runtime !== "deno")
  ) {
    console.error(USAGE);
    return values.help ? 0 : 2;
  }
  if (hasProxy && requires("nginx").skip) return 1;
  // The sandbox cannot download what the build needs.
  const programs = storage === "deno-kv"
    ? [commandFor("deno", "--unstable-kv", bundleOf("examples/kv/main.ts"))]
    : (runtime === "mixed" ? RUNTIMES : [runtime]).map(buildProgram);
  const faults = values.faults.split(",");
  if (values.network && !isSandboxed) {
    if (requires("namespaces").skip) return 1;
    const hasDelay = faults.some((word) => DELAY_FAULT.name.includes(word));
    if (hasDelay && requires("packet delay").skip) return 1;
    const args = [
      "run",
      "-A",
      "tests/verify/chaos/main.ts",
      ...process.argv.slice(2),
    ];
    return await runInSandbox(args);
  }
  const start = performance.now();
  const seed = count(values.seed, "seed");
  const security = hasProxy
    ? " through nginx with TLS"
    : values.tls
    ? " with TLS"
    : "";
  console.log(
    `runtime ${runtime}, storage ${storage}, transport ${transport}${security}, seed ${seed}`,
  );
  const report = await runFaults({
    programs,
    storage,
    transport,
    hasTls: values.tls,
    seed,
    clients: count(values.clients, "clients"),
    faults,
    isBusy: values.busy,
    report: (line) => console.log(line),
    signal: endOfRun(count(values.seconds, "seconds")),
  });
  const { cutLogs, missed, operations, storedSizes, unknown, violations } =
    report;
  for (const line of violations) console.error(`violation: ${line}`);
  for (const line of missed) console.error(`missed: ${line}`);
  const sizes = storedSizes.toSorted((a, b) => a - b);
  const mebibytes = sizes.reduce((sum, size) => sum + size, 0) / (1 << 20);
  console.log(
    `stored ${sizes.length} values of ${sizes[0]} to ${sizes.at(-1)} bytes, ${
      mebibytes.toFixed(0)
    } MiB in total`,
  );
  console.log(
    `${operations} operations, ${unknown} of them with an unknown outcome; ${cutLogs} logs compacted; ${violations.length} violations, ${missed.length} missed limits`,
  );
  console.log(`took ${((performance.now() - start) / 1_000).toFixed(0)} s`);
  return violations.length + missed.length === 0 ? 0 : 1;
}

/** Returns a signal that is aborted when the run must end. */
function endOfRun(seconds: number): AbortSignal {
  const ended = new AbortController();
  const abort = (why: string) => ended.abort(new Error(why));
  setTimeout(
    () => abort(`The run did not finish within ${seconds} s`),
    seconds * 1_000,
  );
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    process.on(signal, () => abort(`The run was stopped by ${signal}`));
  }
  if (isSandboxed) {
    process.stdin.on("end", () => abort("The run was stopped")).resume();
  }
  return ended.signal;
}

function count(text: string, name: string): number {
  const value = Number(text);
  if (/^\d{1,9}$/.test(text)) return value;
  throw new Error(`Cannot parse --${name}: found "${text}", expected a number`);
}

try {
  process.exit(await main());
} catch (error) {
  console.error(error instanceof Error ? error.message : error);
  process.exit(1);
}
