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

/** Request ids from `first` to `last`. */
interface Range {
  readonly first: number;
  readonly last: number;
}

/** The request ids of one member's proposals. */
interface RequestIds {
  readonly highest: number;
  /** Lower request ids that may still arrive. */
  readonly missing: readonly Range[];
}

/**
 * The ids of the requests that other members have forwarded to a group on this
 * host. The host keeps them while the group is stopped, because its connections
 * may still deliver a second copy of an old proposal.
 */
export class ReceivedRequests {
  /** The members that sent the latest proposals are at the end. */
  readonly #requests = new Map<MemberId, RequestIds>();

  /**
   * Records the request id of a received proposal. Returns false if the same
   * proposal has already arrived, or if it arrives far too late.
   *
   * An earlier proposal can arrive after a later one, for example if a third
   * host has passed on only one of them. Do not ignore the earlier proposal:
   * nobody would respond to it, and its caller would wait until the deadline.
   */
  take(from: MemberId, requestId: number): boolean {
    const { highest, missing } = this.#requests.get(from) ??
      { highest: 0, missing: [] };
    const ahead = requestId - highest;
    if (ahead <= 0 && ahead > -MAX_PENDING_REQUESTS) {
      const rest = missing.flatMap((range) => without(range, requestId));
      const isNew = countOf(rest) < countOf(missing);
      if (isNew) this.#keep(from, { highest, missing: rest });
      return isNew;
    }
    // If the request id is far lower, the sender has restarted.
    const oldest = requestId - MAX_LATE_REQUESTS;
    const first = ahead < 0 ? oldest : Math.max(highest + 1, oldest);
    const ranges = [...missing, { first, last: requestId - 1 }];
    this.#keep(from, {
      highest: requestId,
      missing: ranges.filter(({ first, last }) =>
        first <= last && last >= oldest && last < requestId
      ),
    });
    return true;
  }

  #keep(from: MemberId, requests: RequestIds): void {
    this.#requests.delete(from);
    this.#requests.set(from, requests);
    if (this.#requests.size <= MAX_SENDERS) return;
    for (const oldest of this.#requests.keys()) {
      this.#requests.delete(oldest);
      return;
    }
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
