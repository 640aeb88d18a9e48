/**
 * The program. It finds the command in the arguments, checks them and runs it.
 *
 * @module
 */
import { prepareProcess } from "@balsa/raft/internal";
import process from "node:process";
import { format } from "node:util";
import { runCommand } from "./cli/command_line.ts";
import { EXIT, ExitError, messageOf } from "./util/exit.ts";
import { processIo } from "./util/process_io.ts";
import { ownArguments } from "./server/self.ts";
import { prepareSignals } from "./util/signals.ts";

/**
 * How long the process waits before it exits, so that its last lines are read.
 */
const LAST_LINES_MS = 1_000;

async function run(): Promise<number> {
  const args = ownArguments();
  try {
    return await runCommand(args, processIo);
  } catch (error) {
    const { exitCode = EXIT.failed, json } = error instanceof ExitError
      ? error
      : {};
    if (json !== undefined && args.includes("--json")) processIo.err(json);
    else processIo.log.error(messageOf(error));
    return exitCode;
  }
}

// The HTTP server of Hono logs through the console. On Deno, the console blocks
// until the lines are read, so replace its methods.
console.error = (...parts: readonly unknown[]) =>
  processIo.log.error(format(...parts));
console.info = (...parts: readonly unknown[]) =>
  processIo.log.info(format(...parts));

prepareSignals();
prepareProcess(process);
const code = await run();
await processIo.written(LAST_LINES_MS);
process.exit(code);
