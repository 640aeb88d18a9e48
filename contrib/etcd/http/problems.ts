/**
 * Maps the store's refusals to error responses.
 *
 * @module
 */
import { isRaftError, type ProposalOutcome, RaftError } from "@balsa/raft";
import {
  KV_LIMITS,
  type KvAnswer,
  type KvLeaseId,
  type KvOperationResult,
  type KvResult,
} from "@balsa/raft/machines/kv";
import { Problem } from "../internal/server.ts";

/** What the store returns for a query or a command. */
type Outcome = KvAnswer | KvResult | KvOperationResult;

/**
 * Returns an outcome if it has the expected type.
 *
 * @throws {Problem} The response for any other outcome.
 */
export function expect<Found extends Outcome, Type extends Found["type"]>(
  outcome: Found,
  type: Type,
): Extract<Found, { type: Type }> {
  if (hasType(outcome, type)) return outcome;
  throw toProblem(outcome);
}

function hasType<Found extends Outcome, Type extends Found["type"]>(
  outcome: Found,
  type: Type,
): outcome is Extract<Found, { type: Type }> {
  return outcome.type === type;
}

function toProblem(outcome: Outcome): Error {
  switch (outcome.type) {
    case "conflict":
      return conflict(outcome.revision);
    case "noSuchLease":
      return noSuchLease(outcome.lease);
    case "compacted":
      return compacted(outcome.oldest);
    case "future":
      return future(outcome.revision);
    case "leaseFull":
      return new Problem(
        409,
        "leaseFull",
        `Cannot add a key to lease ${outcome.lease}: a lease can have ${KV_LIMITS.maxLeaseKeys} keys; use a further lease`,
      );
    case "tooLarge":
      return new Problem(
        413,
        "tooLarge",
        `Cannot run the transaction: it reads values of ${outcome.bytes} bytes, expected at most ${KV_LIMITS.maxTxnResultBytes}`,
      );
    default:
      return new Error(
        `Cannot build the response: the store returned a result of type ${outcome.type}`,
      );
  }
}

/** @param revision Revision of the key, or 0 if the key does not exist. */
export function conflict(revision: number): Problem {
  const state = revision === 0
    ? "does not exist"
    : `is at revision ${revision}`;
  const message = `The condition does not hold: the key ${state}`;
  const headers = revision === 0 ? {} : { etag: `"${revision}"` };
  return new Problem(412, "preconditionFailed", message, { headers });
}

export function noSuchLease(lease: KvLeaseId): Problem {
  const why = "the lease does not exist or has ended";
  return new Problem(404, "noSuchLease", `Cannot use lease ${lease}: ${why}`);
}

export function storeFull(): Problem {
  return new Problem(
    507,
    "storeFull",
    "Cannot write: the store has reached --max-store-bytes; delete some keys first, compact if the members have --history manual, and use a new Idempotency-Key",
  );
}

/** @param oldest The oldest revision that can be read. */
export function compacted(oldest: number): Problem {
  const message =
    `Cannot read the revision: the history begins at revision ${oldest}`;
  return new Problem(410, "compacted", message, { details: { oldest } });
}

/** @param revision The revision of the store. */
export function future(revision: number): Problem {
  const message =
    `Cannot read the revision: the store is at revision ${revision}`;
  return new Problem(400, "futureRevision", message);
}

/**
 * Returns the same error with another outcome. Use this if a request consists
 * of several commands. Returns errors of other types unchanged.
 */
export function withOutcome(error: unknown, outcome: ProposalOutcome): unknown {
  if (error instanceof Problem) {
    const { code, headers, message, status } = error;
    const details = { ...error.details, outcome };
    return new Problem(status, code, message, { details, headers });
  }
  if (!isRaftError(error)) return error;
  const { code, leader, message } = error;
  return new RaftError(code, message, { outcome, leader });
}
