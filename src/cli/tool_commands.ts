/**
 * Runs the commands that work on files, and gives their errors an exit code.
 *
 * @module
 */
import { describeIoError } from "../../storage/common/errors.ts";
import { isRaftError } from "../contracts/errors.ts";
import { ToolError } from "../recovery/tool_error.ts";
import { isInstance } from "../util/realm.ts";
import { phraseOf } from "../util/phrase.ts";
import { formatFor } from "../util/suggestions.ts";
import * as backup from "./backup_commands.ts";
import type { Invocation } from "./command.ts";
import { type CliExitCode, EXIT, ExitError } from "./exit.ts";
import * as inspect from "./inspect_commands.ts";
import * as recovery from "./recovery_commands.ts";

/** The name of a function that runs a command. */
export type ToolName = Extract<keyof typeof TOOLS, `run${string}`>;

const TOOLS = { ...backup, ...inspect, ...recovery };

/** @throws {ExitError} If the command fails. */
export async function runTool(
  name: ToolName,
  call: Invocation,
): Promise<CliExitCode> {
  try {
    return await TOOLS[name](call);
  } catch (error) {
    if (error instanceof ExitError) throw error;
    // Add context to system errors, which name only the file.
    const isOurs = isRaftError(error) || error instanceof ToolError ||
      isInstance(error, RangeError) || isInstance(error, TypeError);
    const message = isOurs
      ? formatFor(call.reader, phraseOf(error))
      : `Cannot run "${call.name}": ${describeIoError(error)}`;
    const fields = isRaftError(error)
      ? { code: error.code, file: error.file, offset: error.offset }
      : {};
    throw new ExitError(toExitCode(error), message, error, fields);
  }
}

function toExitCode(error: unknown): CliExitCode {
  if (isInstance(error, RangeError)) return EXIT.usage;
  const isRefused = error instanceof ToolError ||
    isRaftError(error, "locked") || isRaftError(error, "identityMismatch");
  return isRefused ? EXIT.data : EXIT.failed;
}
