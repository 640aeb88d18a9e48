/**
 * How a log entry names the session of its command.
 *
 * @module
 */
import type { LogIndex } from "../core/types.ts";

/**
 * Identifies one command of one client. All copies of it have the same values.
 */
export interface SessionRef {
  /** 1 to 128 printable ASCII characters. */
  readonly client: string;
  /**
   * A random number that identifies the `Session` object that chose the
   * sequence, or 0 if the caller chose it. Each nonce has its own sequence
   * space, so `Session` objects need not coordinate.
   */
  readonly nonce: number;
  /** A safe integer ≥ 0. Every new command of the client has a new sequence. */
  readonly sequence: number;
  /**
   * An index that was committed before the first attempt, so every copy of the
   * command has a higher one. A command with such an index is *anchored*.
   * `null` if the client does not know such an index.
   */
  readonly afterIndex: LogIndex | null;
}

/** The form of a {@linkcode SessionRef} in the log. */
export type SessionTuple = readonly [
  client: string,
  nonce: number,
  sequence: number,
  afterIndex: LogIndex | null,
];

export const MAX_CLIENT_LENGTH: number = 128;

const CLIENT_ID = /^[\x20-\x7e]{1,128}$/;

/** Returns true for a client id: 1 to 128 printable ASCII characters. */
export function isClientId(client: unknown): client is string {
  return typeof client === "string" && CLIENT_ID.test(client);
}

export function isSequence(sequence: unknown): sequence is number {
  return typeof sequence === "number" && Number.isSafeInteger(sequence) &&
    sequence >= 0;
}

/** Converts a reference to its form in the log. */
export function sessionToTuple(ref: SessionRef): SessionTuple {
  return [ref.client, ref.nonce, ref.sequence, ref.afterIndex];
}

/**
 * Reads a reference from the first four items of a decoded array. Avoids zod,
 * because every member runs this for every session command.
 *
 * @throws {Error} If the items are malformed.
 */
export function sessionFromTuple(
  [client, nonce, sequence, afterIndex]: readonly unknown[],
): SessionRef {
  if (isClientId(client) && isSequence(nonce) && isSequence(sequence)) {
    if (isSequence(afterIndex) || afterIndex === null && nonce === 0) {
      return { client, nonce, sequence, afterIndex };
    }
  }
  throw new Error("Cannot decode a command: its session is malformed");
}
