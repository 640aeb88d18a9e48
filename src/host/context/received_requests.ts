/**
 * Recognises forwarded proposals that arrive twice.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";

/**
 * Distinguishes a late proposal from a proposal after a restart of the sender
 * (H96). The id of a late request is lower than the sender's latest id by less
 * than this number, because a sender never has so many requests on the way.
 * After a restart, the ids begin at a random number, which is almost never in
 * this range.
 */
const MAX_PENDING_REQUESTS = 2 ** 24;
/** A late proposal is accepted if fewer request ids than this came after it. */
const MAX_LATE_REQUESTS = 1_024;
/**
 * The request ids of this many members are kept. A configuration has at most
 * 100 members, but a faulty member can claim to be any other member.
 */
const MAX_SENDERS = 256;
/**
 * The request ids of this many runs of a member are kept. A member can restart
 * while its host keeps running, so a connection may still deliver a second copy
 * of a proposal from an earlier run.
 */
const MAX_RUNS = 8;

/** Request ids from `first` to `last`. */
interface Range {
  readonly first: number;
  readonly last: number;
}

/** The request ids that a member has used between a start and a stop. */
interface Run {
  highest: number;
  /** Lower request ids that may still arrive. */
  missing: readonly Range[];
}

/**
 * The ids of the requests that other members have forwarded to a group on this
 * host. The host keeps them while the group is stopped, because its connections
 * may still deliver a second copy of an old proposal.
 */
export class ReceivedRequests {
  /** The members that sent the latest proposals are at the end. */
  readonly #runs = new Map<MemberId, Run[]>();

  /**
   * Records the request id of a received proposal. Returns false if the same
   * proposal has already arrived, or if it arrives far too late.
   *
   * An earlier proposal can arrive after a later one, because a transport may
   * reorder messages. Do not ignore the earlier proposal:
   * nobody would respond to it, and its caller would wait until the deadline.
   */
  take(from: MemberId, requestId: number): boolean {
    const run = this.#runOf(from, requestId);
    const { highest, missing } = run;
    if (requestId <= highest) {
      run.missing = missing.flatMap((range) => without(range, requestId));
      return countOf(run.missing) < countOf(missing);
    }
    const oldest = requestId - MAX_LATE_REQUESTS;
    const first = Math.max(highest + 1, oldest);
    run.highest = requestId;
    run.missing = [...missing, { first, last: requestId - 1 }]
      .filter(({ first, last }) => first <= last && last >= oldest);
    return true;
  }

  /** Returns the run that has used a request id. Adds it if it is new. */
  #runOf(from: MemberId, requestId: number): Run {
    const runs = this.#runsOf(from);
    const known = runs.findLast(({ highest }) =>
      Math.abs(requestId - highest) < MAX_PENDING_REQUESTS
    );
    if (known !== undefined) return known;
    const run = { highest: 0, missing: [] };
    if (runs.push(run) > MAX_RUNS) runs.shift();
    return run;
  }

  /** Returns the runs of a member, oldest first. */
  #runsOf(from: MemberId): Run[] {
    const runs = this.#runs.get(from) ?? [];
    this.#runs.delete(from);
    this.#runs.set(from, runs);
    if (this.#runs.size > MAX_SENDERS) {
      const [oldest = from] = this.#runs.keys();
      this.#runs.delete(oldest);
    }
    return runs;
  }
}

/** Returns the parts of a range before and after a request id. */
function without({ first, last }: Range, requestId: number): Range[] {
  if (requestId < first || requestId > last) return [{ first, last }];
  return [{ first, last: requestId - 1 }, { first: requestId + 1, last }]
    .filter((part) => part.first <= part.last);
}

function countOf(ranges: readonly Range[]): number {
  return ranges.reduce((sum, { first, last }) => sum + last - first + 1, 0);
}
