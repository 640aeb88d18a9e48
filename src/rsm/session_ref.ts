/**
 * How a log entry names the session of its command.
 *
 * @module
 */

/** Identifies one command of one client. */
export interface SessionRef {
  /** 1 to 128 printable ASCII characters. */
  readonly client: string;
  /** A safe integer ≥ 0. Every new command of the client has a new sequence. */
  readonly sequence: number;
  /**
   * A safe integer that identifies the `Session` object that chose the
   * sequence, or 0 if the caller chose it. Two `Session` objects may choose the
   * same sequence for two equal commands. Only the origin shows that both
   * commands must be applied. `undefined` only in entries of earlier versions,
   * which did not compare commands.
   */
  readonly origin?: number | undefined;
}

/** Maximum length of a client id. */
export const MAX_CLIENT_LENGTH: number = 128;

const CLIENT_ID = /^[\x20-\x7e]{1,128}$/;

/** Returns true for a client id: 1 to 128 printable ASCII characters. */
export function isClientId(client: unknown): client is string {
  return typeof client === "string" && CLIENT_ID.test(client);
}

/** Returns true if `sequence` is a valid sequence: a safe integer ≥ 0. */
export function isSequence(sequence: unknown): sequence is number {
  return typeof sequence === "number" && Number.isSafeInteger(sequence) &&
    sequence >= 0;
}
