/**
 * Exit codes of the command line, one for each kind of failure.
 *
 * @module
 */
import { redactUrls } from "../util/redact.ts";

/** Exit codes of a program. Scripts rely on them. */
export const EXIT = {
  /** The program finished its command or was stopped by a signal. */
  ok: 0,
  /** The program failed or found damage. Standard error has the reason. */
  failed: 1,
  /** An argument, an environment variable or the configuration file is wrong. */
  usage: 2,
  /**
   * The data cannot be used, and nothing was changed. For example, the data
   * directory is locked or belongs to another member. A restart does not help.
   */
  data: 3,
  /** The program cannot listen on an address. */
  address: 4,
} as const;

export type CliExitCode = typeof EXIT[keyof typeof EXIT];

const JSON_CODES: Partial<Record<CliExitCode, string>> = {
  [EXIT.usage]: "usage",
  [EXIT.data]: "refused",
};

/** Ends the program with a message and an exit code. */
export class ExitError extends Error {
  readonly exitCode: CliExitCode;

  /** What the program prints with `--json` instead of the message. */
  json: string;

  /** @param fields Further fields of the error in `json`, or a more specific `code`. */
  constructor(
    exitCode: CliExitCode,
    message: string,
    cause?: unknown,
    fields?: object,
  ) {
    super(message, cause === undefined ? undefined : { cause });
    this.name = "ExitError";
    this.exitCode = exitCode;
    const code = JSON_CODES[exitCode] ?? "failed";
    this.json = JSON.stringify({ error: { code, message, ...fields } });
  }
}

export function usage(message: string): ExitError {
  return new ExitError(EXIT.usage, redactUrls(message));
}
