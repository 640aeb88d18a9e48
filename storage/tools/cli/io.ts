/**
 * The interface between the commands and the process: output, errors and exit
 * codes.
 *
 * @module
 */
import { isRaftError } from "../../../src/contracts/errors.ts";
import { reasonOf } from "../../common/errors.ts";
import { ToolError } from "../tool_error.ts";

/**
 * Exit code of a command: 0 success and no damage; 1 damage or failure; 2 wrong
 * arguments; 3 refused, nothing was changed.
 *
 * @internal
 */
export type ExitCode = 0 | 1 | 2 | 3;

/** Exit codes. Scripts rely on them. */
export const EXIT = {
  /** The command succeeded and found no damage. */
  ok: 0,
  /** The command found damage or failed. */
  damage: 1,
  /** The arguments are wrong. */
  usage: 2,
  /** The command refused to run. Nothing was changed. */
  refused: 3,
} as const;

/** The output of a command. */
export interface ToolIo {
  /**
   * Writes a line to standard output. Resolves when the caller may write the
   * next line.
   */
  out(line: string): Promise<void>;
  /** Writes a line to standard error. */
  err(line: string): void;
  /**
   * Replaces the last line of the terminal. `undefined` if the output is not a
   * terminal.
   */
  readonly bar?: ((text: string) => void) | undefined;
}

/** The arguments are wrong. */
export class UsageError extends Error {
  constructor(message: string) {
    super(message);
    this.name = "UsageError";
  }
}

/** Returns the exit code for an error. */
export function exitCodeOf(error: unknown): ExitCode {
  if (error instanceof ToolError) return EXIT.refused;
  if (error instanceof UsageError || error instanceof RangeError) {
    return EXIT.usage;
  }
  const isRefused = isRaftError(error, "locked") ||
    isRaftError(error, "identityMismatch");
  return isRefused ? EXIT.refused : EXIT.damage;
}

/**
 * Returns the message of an error. All messages start with "Cannot", also those
 * of system errors.
 */
export function messageOf(command: string, error: unknown): string {
  const isOurs = error instanceof Error && error.message.startsWith("Cannot ");
  return isOurs ? error.message : `Cannot ${command}: ${reasonOf(error)}`;
}

/** Returns an error in the format of `--json`. */
export function describeError(
  error: unknown,
  message: string,
): { readonly error: Readonly<Record<string, unknown>> } {
  if (isRaftError(error)) {
    const { code, file, offset } = error;
    return { error: { code, message, file, offset } };
  }
  const exit = exitCodeOf(error);
  const code = exit === EXIT.refused
    ? "refused"
    : exit === EXIT.usage
    ? "usage"
    : "failed";
  return { error: { code, message } };
}

/** Formats a number of bytes for people. */
export function formatBytes(bytes: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let value = bytes;
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit++;
  }
  const digits = unit === 0 || value >= 100 ? 0 : 1;
  return `${value.toFixed(digits)} ${units[unit]}`;
}

/** Formats a number with a noun in the singular or the plural. */
export function count(value: number, one: string, more = `${one}s`): string {
  return `${value} ${value === 1 ? one : more}`;
}
