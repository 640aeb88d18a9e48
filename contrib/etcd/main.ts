/**
 * `balsa-etcd`: a server for etcd clients. See `README.md`.
 *
 * @module
 */
import process from "node:process";
import { format } from "node:util";
import { prepareProcess, runProgram } from "./internal.ts";
import { PROGRAM } from "./server/program.ts";
import { processIo } from "./util/process_io.ts";
import { prepareSignals } from "./util/signals.ts";

/** How long to wait for output to be flushed before exiting. */
const LAST_LINES_MS = 1_000;

// Redirect `console.error`, which `@hono/node-server` always calls when a
// response stream fails. On Deno, the console would block the member until the
// line is read.
console.error = (...parts: readonly unknown[]) =>
  processIo.log.error(format(...parts));

prepareSignals();
prepareProcess(process);
const code = await runProgram(
  PROGRAM,
  process.argv.slice(2),
  processIo,
  (message) => processIo.log.error(message),
);
await processIo.written(LAST_LINES_MS);
process.exit(code);
