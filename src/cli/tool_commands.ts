/**
 * Runs the commands that work on files, and gives their errors an exit code.
 *
 * @module
 */
import { describeIoError } from "../../storage/common/errors.ts";
import { isRaftError } from "../contracts/errors.ts";
import { ToolError } from "../recovery/tool_error.ts";
import { isInstance } from "../util/realm.ts";
import {
  runBackup,
  runExportSqlite,
  runGroupBackup,
  runGroupMove,
  runGroupRestore,
  runRestore,
  runVerifyBackup,
} from "./backup_commands.ts";
import type { Invocation } from "./command.ts";
import { type CliExitCode, EXIT, ExitError } from "./exit.ts";
import { runDump, runInspect, runVerify } from "./inspect_commands.ts";
import { runForce, runRepair } from "./recovery_commands.ts";

/** Names a command for {@linkcode runTool}. */
export type ToolName = keyof typeof TOOLS;

const TOOLS = {
  backup: runBackup,
  dump: runDump,
  exportSqlite: runExportSqlite,
  force: runForce,
  groupBackup: runGroupBackup,
  groupMove: runGroupMove,
  groupRestore: runGroupRestore,
  inspect: runInspect,
  repair: runRepair,
  restore: runRestore,
  verify: runVerify,
  verifyBackup: runVerifyBackup,
};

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
      ? error.message
      : `Cannot run "${call.name}": ${describeIoError(error)}`;
    throw new ExitError(toExitCode(error), message, error, toJson(error));
  }
}

function toExitCode(error: unknown): CliExitCode {
  if (isInstance(error, RangeError)) return EXIT.usage;
  const isRefused = error instanceof ToolError ||
    isRaftError(error, "locked") || isRaftError(error, "identityMismatch");
  return isRefused ? EXIT.data : EXIT.failed;
}

function toJson(error: unknown): string | undefined {
  if (!isRaftError(error)) return undefined;
  const { code, file, message, offset } = error;
  return JSON.stringify({ error: { code, message, file, offset } });
}
