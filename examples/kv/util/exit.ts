/**
 * Exit codes of the program, one for each kind of failure.
 *
 * @module
 */

/** Exit codes of the program. Scripts rely on them. */
export const EXIT = {
  /** The program finished its command or was stopped by a signal. */
  ok: 0,
  /** The program failed while running. Standard error has the reason. */
  failed: 1,
  /** A flag, an environment variable or the configuration file is wrong. */
  usage: 2,
  /**
   * The data directory is locked or damaged, an unsupported version wrote it,
   * or it belongs to another member. Or the member was removed, or its state was
   * wrong. A restart does not help.
   */
  data: 3,
  /** The program cannot listen on an address. */
  address: 4,
} as const;

/** One of the codes in {@linkcode EXIT}. */
export type ExitCode = typeof EXIT[keyof typeof EXIT];

/** Ends the program with a message and an exit code. */
export class ExitError extends Error {
  /** The exit code of the program. */
  readonly exitCode: ExitCode;

  /** What the program prints with `--json` instead of the message. */
  readonly json: string | undefined;

  /** Creates an error that ends the program with `exitCode`. */
  constructor(
    exitCode: ExitCode,
    message: string,
    cause?: unknown,
    json?: string,
  ) {
    super(message, cause === undefined ? undefined : { cause });
    this.name = "ExitError";
    this.exitCode = exitCode;
    this.json = json;
  }
}

/** Returns the message of any thrown value. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
