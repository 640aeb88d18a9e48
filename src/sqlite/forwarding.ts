/**
 * Lets the leader run the calls of all members in one round, which is several
 * times faster than taking turns.
 *
 * Nothing can interrupt SQLite, so a runaway statement would freeze the leader,
 * and a retry would freeze the next member. A follower therefore forwards only
 * plain statements that it has seen finish quickly, and runs everything else
 * itself.
 *
 * @module
 */
import { decodeOwnCbor, encodeCbor } from "../codec/cbor.ts";
import type { Connection, RawResult, SqlOutcome } from "./connection.ts";
import type { ForwardedBatch } from "./coordinator.ts";
import { SqlError } from "./sql_error.ts";
import type { Statement } from "./statements.ts";

const MAX_KNOWN_COUNT = 1_024;
const MAX_KNOWN_LENGTH = 8_192;

/** The results of a call, or the constraint that it has violated. */
type ForwardedReply = readonly RawResult[] | {
  errcode: number;
  message: string;
};

/** The texts of the statements that may be forwarded. */
export class QuickStatements {
  readonly #texts = new Set<string>();

  has(statements: readonly Statement[]): boolean {
    return statements.every(([sql]) => this.#texts.has(sql));
  }

  add(statements: readonly Statement[]): void {
    for (const [sql] of statements) {
      if (this.#texts.size >= MAX_KNOWN_COUNT) this.#texts.clear();
      if (sql.length <= MAX_KNOWN_LENGTH) this.#texts.add(sql);
    }
  }

  delete(statements: readonly Statement[]): void {
    for (const [sql] of statements) this.#texts.delete(sql);
  }
}

/**
 * Runs a prefix of a batch, and returns the encoded results. It stops at a call
 * whose result is too large, or whose error may be specific to this member,
 * such as a missing function. The sender runs the rest itself.
 */
export function runBatch(
  connection: Connection,
  { calls }: ForwardedBatch,
  maxBytes: number,
  hasTime: () => boolean,
): Uint8Array {
  const replies: ForwardedReply[] = [];
  let room = maxBytes;
  const reserve = (reply: ForwardedReply) => {
    room -= encodeCbor(reply).length;
    if (room < 0) throw new RangeError("The results do not fit in the entry");
    return reply;
  };
  const run = (statements: readonly Statement[]): ForwardedReply => {
    try {
      return connection.runAll(statements, { isForwarded: true }, reserve);
    } catch (error) {
      const isConstraintViolation = error instanceof SqlError &&
        error.code === "SQLITE_CONSTRAINT";
      if (!isConstraintViolation) throw error;
      return reserve({ errcode: error.errcode, message: error.message });
    }
  };
  try {
    for (const statements of calls) {
      replies.push(run(statements));
      if (!hasTime()) break;
    }
  } catch {
    // The call was rolled back.
  }
  return encodeCbor(replies);
}

/** Decodes the result of {@linkcode runBatch}. */
export function decodeOutcomes(results: Uint8Array): SqlOutcome[] {
  return (decodeOwnCbor(results) as ForwardedReply[]).map((reply) =>
    "errcode" in reply
      ? { error: new SqlError(reply.errcode, reply.message) }
      : { value: reply }
  );
}
