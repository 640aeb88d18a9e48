/**
 * Ends the process with a code that tells its supervisor whether to restart it.
 *
 * @module
 */
import { messageOf, type RaftErrorCode } from "../contracts/errors.ts";
import { isObject } from "../util/is_object.ts";
import { DEFAULT_LOG, logWritten } from "../util/log.ts";
import { isInstance } from "../util/realm.ts";
import { ownProcess } from "../util/signals.ts";
import { sleep } from "../util/timers.ts";

/**
 * The exit code of a service. With systemd, set `Restart=on-failure` and
 * `RestartPreventExitStatus=2 3`.
 *
 * - 0: the process was asked to stop.
 * - 1: something has failed, such as a write to the disk. A restart can help.
 * - 2: an option is wrong. A restart does not help.
 * - 3: the member cannot continue with its data, or was removed. A restart does
 *   not help.
 */
export type ExitCode = 0 | 1 | 2 | 3;

/**
 * Errors that would recur after a restart. `machineFailed` is not among them,
 * because the cause may lie in the machine's own files.
 */
const FINAL_CODES: ReadonlySet<unknown> = new Set<RaftErrorCode>([
  "corrupt",
  "diverged",
  "identityMismatch",
  "logConflict",
  "removed",
  "removedMember",
  "replacedDisk",
  "unsupportedFormat",
]);

/** How long to wait for the log to be flushed before exiting. */
const LAST_LINES_MS = 1_000;

/**
 * Returns the exit code for a startup error, or for the reason that
 * `member.closed` resolves with.
 */
export function exitCodeOf(error: unknown): ExitCode {
  const { code, name } = isObject(error) ? error : {};
  if (code === "stopped") return 0;
  if (FINAL_CODES.has(code)) return 3;
  // A `ToolError` means that a recovery was refused.
  const isUsage = isInstance(error, TypeError) ||
    isInstance(error, RangeError) ||
    name === "ToolError";
  return isUsage ? 2 : 1;
}

/**
 * Writes a startup error to standard error, and exits with the matching
 * {@linkcode ExitCode}.
 *
 * @example
 * ```ts
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { exitWithError, startMember } from "@balsa/raft/member";
 * import { mkdtempSync } from "node:fs";
 * import { tmpdir } from "node:os";
 *
 * await using member = await startMember({
 *   address: "127.0.0.1:7185",
 *   members: ["127.0.0.1:7185"],
 *   machine: new KvMachine(),
 *   directory: mkdtempSync(`${tmpdir()}/balsa-`),
 * }).catch(exitWithError);
 * ```
 */
export function exitWithError(error: unknown): Promise<never> {
  const { cause, code } = isObject(error) ? error : {};
  const prefix = typeof code === "string" ? `${code}: ` : "";
  DEFAULT_LOG.write("error", "start", prefix + messageOf(error), {
    cause: code === "machineFailed" ? cause : undefined,
  });
  return exitAfterLog(exitCodeOf(error));
}

/** Ends the process, even if nobody reads its standard error. */
export async function exitAfterLog(code: ExitCode): Promise<never> {
  await Promise.race([logWritten(), sleep(LAST_LINES_MS)]);
  return ownProcess().exit(code);
}
