/**
 * Deduplicates forwarded proposals.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import { setNewest } from "../../util/maps.ts";

/**
 * Request ids closer together than this belong to the same run of the sender
 * (H96). No sender has this many requests in flight, and after a restart its
 * ids begin at a random number, almost certainly farther away.
 */
const MAX_PENDING_REQUESTS = 2 ** 24;
/** Size of the window in which reordered proposals are accepted. */
const MAX_LATE_REQUESTS = 1_024;
/** A configuration has at most 100 members, but a faulty one can invent ids. */
const MAX_SENDERS = 256;
/**
 * Runs remembered per sender. Connections survive a member's restart, so they
 * may still deliver a duplicate from an earlier run.
 */
const MAX_RUNS = 8;

/** Request ids from `first` to `last`. */
interface Range {
  readonly first: number;
  readonly last: number;
}

/** The request ids that a member has used during one run. */
interface RequestRun {
  highest: number;
  /** Lower request ids that may still arrive. */
  missing: readonly Range[];
}

/**
 * The ids of the requests forwarded to one group. They outlive a stop of the
 * group, because the host's connections may still deliver duplicates.
 */
export class ReceivedRequests {
  /** In least-recently-used order. */
  readonly #runs = new Map<MemberId, RequestRun[]>();

  /**
   * Records the request id of a received proposal. Returns false if the same
   * proposal has already arrived, or if it arrives far too late.
   *
   * Reordered proposals must be accepted. Otherwise they would get no response,
   * and their callers would wait until the deadline.
   */
  take(from: MemberId, requestId: number): boolean {
    const run = this.#findOrAddRun(from, requestId);
    const { highest, missing } = run;
    if (requestId <= highest) {
      run.missing = missing.flatMap((range) => without(range, requestId));
      return countIds(run.missing) < countIds(missing);
    }
    const oldest = requestId - MAX_LATE_REQUESTS;
    const first = Math.max(highest + 1, oldest);
    run.highest = requestId;
    run.missing = [...missing, { first, last: requestId - 1 }]
      .filter(({ first, last }) => first <= last && last >= oldest);
    return true;
  }

  /** Returns the run that a request id belongs to, adding one if necessary. */
  #findOrAddRun(from: MemberId, requestId: number): RequestRun {
    const runs = this.#runs.get(from) ?? [];
    setNewest(this.#runs, from, runs, MAX_SENDERS);
    const known = runs.findLast(({ highest }) =>
      Math.abs(requestId - highest) < MAX_PENDING_REQUESTS
    );
    if (known !== undefined) return known;
    const run = { highest: 0, missing: [] };
    if (runs.push(run) > MAX_RUNS) runs.shift();
    return run;
  }
}

/** Returns the parts of a range before and after a request id. */
function without({ first, last }: Range, requestId: number): Range[] {
  if (requestId < first || requestId > last) return [{ first, last }];
  return [{ first, last: requestId - 1 }, { first: requestId + 1, last }]
    .filter((part) => part.first <= part.last);
}

function countIds(ranges: readonly Range[]): number {
  return ranges.reduce((sum, { first, last }) => sum + last - first + 1, 0);
}
