/**
 * `deno task verify rolling -- [FLAGS]`: restarts all members one after another
 * under load. With `--from COMMIT`, the members first run that release, are
 * upgraded to the current sources, and are then rolled back. Exits with 0 if no
 * request failed and the 99th percentile of the response times is below the
 * limit, otherwise with 1.
 *
 * @module
 */
import { parseArgs } from "node:util";
import process from "node:process";
import { isTransport } from "../../support/e2e/examples/kv/cluster.ts";
import {
  buildProgram,
  buildRelease,
  isForm,
} from "../../support/e2e/examples/kv/program.ts";
import { describeTimes, percentile, runRolling } from "./rolling.ts";

/** Limit for the 99th percentile of the response times. */
const LIMIT_MS = 250;

const USAGE = `deno task verify rolling -- [--from COMMIT]
  [--runtime deno|bun|node] [--transport tcp|http|websocket] [--clients N]
  [--pause MS] [--requests-between N]`;

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      from: { type: "string" },
      runtime: { type: "string", default: "deno" },
      transport: { type: "string", default: "tcp" },
      clients: { type: "string", default: "40" },
      pause: { type: "string", default: "20" },
      "requests-between": { type: "string", default: "5000" },
      help: { type: "boolean", default: false },
    },
  });
  const { from, runtime, transport } = values;
  const isKnown = isForm(runtime) && runtime !== "exe" &&
    isTransport(transport);
  if (values.help || !isKnown) {
    console.error(USAGE);
    return values.help ? 0 : 2;
  }
  const { failures, retriedCount, times } = await runRolling({
    program: buildProgram(runtime),
    before: from === undefined ? undefined : buildRelease(runtime, from),
    transport,
    clients: Number(values.clients),
    pauseMs: Number(values.pause),
    requestsBetween: Number(values["requests-between"]),
    report: (line) => console.log(line),
  });
  for (const failure of failures.slice(0, 50)) console.error(failure);
  const upgrade = from === undefined ? "" : ` from ${from} and back`;
  console.log(
    `${runtime}${upgrade}, ${transport}: ${failures.length} failed and ${retriedCount} retried; ${
      describeTimes(times)
    }`,
  );
  return failures.length === 0 && percentile(times, 0.99) < LIMIT_MS ? 0 : 1;
}

process.exit(await main());
