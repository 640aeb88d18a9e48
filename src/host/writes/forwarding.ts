/**
 * Tracks forwarded proposals until the member knows whether, and at which
 * index, the leader appended them.
 *
 * It learns this from whichever comes first:
 *
 * - the leader's response;
 * - the first entry of the request, which contains the request id;
 * - an entry of a later term. Only the leader of the request's term may append
 *   the request, and terms never decrease along a log. So if the member applies
 *   such an entry without having seen the request id, the request will never be
 *   committed.
 *
 * @module
 */
import { MIN_BYTES_PER_MS } from "../../contracts/envelopes.ts";
import type { EntryId, LogIndex, MemberId, Term } from "../../core/types.ts";
import { type Proposal, RESEND_MS } from "./proposal.ts";

/**
 * Grace period for a response that may still be in flight after the leader's
 * connection was lost, or a snapshot may have covered the entry.
 */
const RESPONSE_GRACE_MS = 500;
/** How long the leader is assumed to hold a request that nobody awaits. */
const ABANDONED_MS = 10_000;

/** The state of a member when it sent a request. */
interface StateAtSend {
  /** The leader. */
  readonly to: MemberId;
  /** The only term in which the leader may append the request. */
  readonly term: Term;
  /** The commit index at send time. The request is appended after it. */
  readonly commitIndex: LogIndex;
}

/** Proposals that were sent to the leader in one message. */
interface ForwardedRequest<R> extends StateAtSend {
  /**
   * Some may have been settled or resent since, so check `stage` before use.
   */
  readonly proposals: readonly Proposal<R>[];
  /** When the request would arrive over the slowest link. Set at the next tick. */
  arrivesBy: number | null;
  /** When to stop waiting for a response. `null` unless it may be lost. */
  giveUpAt: number | null;
  /**
   * True if the member skipped entries that may carry the request id, in which
   * case not having seen the id proves nothing.
   */
  mayBeSkipped: boolean;
}

/** Forwarded requests whose outcome is not known yet, by request id. */
export class ForwardedRequests<R> {
  readonly #requests = new Map<number, ForwardedRequest<R>>();

  get size(): number {
    return this.#requests.size;
  }

  add(
    requestId: number,
    proposals: readonly Proposal<R>[],
    sent: StateAtSend,
  ): void {
    this.#requests.set(requestId, {
      ...sent,
      proposals,
      arrivesBy: null,
      giveUpAt: null,
      mayBeSkipped: false,
    });
  }

  /** Removes a request that was refused, and returns its proposals. */
  takeRefused(requestId: number): readonly Proposal<R>[] {
    const request = this.#requests.get(requestId);
    this.#requests.delete(requestId);
    return request?.proposals ?? [];
  }

  /**
   * Removes a request whose first entry is `first`, and returns its proposals.
   *
   * @param appliedIndex Index of the last applied entry.
   */
  takeAppended(
    requestId: number,
    first: EntryId,
    appliedIndex: LogIndex,
  ): readonly Proposal<R>[] {
    const request = this.#requests.get(requestId);
    // An entry of another term can only be from an earlier run of this member.
    if (request?.term !== first.term) return [];
    // A different entry was applied at this index, so the request was
    // overwritten. `takeSuperseded` will return it.
    if (first.index <= appliedIndex && !request.mayBeSkipped) return [];
    this.#requests.delete(requestId);
    return request.proposals;
  }

  /**
   * Called before the first entry of `term` is applied. Removes the requests
   * that will never be committed, and returns their proposals.
   */
  takeSuperseded(term: Term): Proposal<R>[] {
    const superseded: Proposal<R>[] = [];
    for (const [requestId, request] of this.#requests) {
      if (request.term >= term || request.mayBeSkipped) continue;
      this.#requests.delete(requestId);
      for (const proposal of request.proposals) superseded.push(proposal);
    }
    return superseded;
  }

  /**
   * Called when this member will never see the commands up to `last`, because
   * it installed a snapshot or is a witness.
   */
  skipped(last: EntryId): void {
    for (const request of this.#requests.values()) {
      const isLater = request.term > last.term ||
        request.commitIndex >= last.index;
      if (!isLater) request.mayBeSkipped = true;
    }
  }

  /**
   * Makes the requests sent to `peer` overdue: immediately if its process has
   * ended, and otherwise after `RESPONSE_GRACE_MS`.
   */
  peerLost(peer: MemberId, now: number, hasEnded: boolean): void {
    const giveUpAt = hasEnded ? now : now + RESPONSE_GRACE_MS;
    for (const request of this.#requests.values()) {
      if (request.to !== peer) continue;
      request.giveUpAt = Math.min(request.giveUpAt ?? Infinity, giveUpAt);
    }
  }

  /**
   * Returns the proposals whose response is overdue. Some may be returned
   * twice.
   */
  takeOverdue(now: number): Proposal<R>[] {
    const overdue: Proposal<R>[] = [];
    // A copy would only queue behind the requests that are still in transit.
    let bytes = 0;
    for (const [requestId, request] of this.#requests) {
      for (const proposal of request.proposals) bytes += proposal.data.length;
      request.arrivesBy ??= now + Math.floor(bytes / MIN_BYTES_PER_MS);
      if (request.mayBeSkipped) request.giveUpAt ??= now + RESPONSE_GRACE_MS;
      if (request.giveUpAt !== null && now >= request.giveUpAt) {
        this.#requests.delete(requestId);
        for (const proposal of request.proposals) overdue.push(proposal);
        continue;
      }
      const waitedMs = now - request.arrivesBy;
      if (waitedMs < RESEND_MS) continue;
      // Keep the request, because the leader may only be slow.
      for (const proposal of request.proposals) {
        if (proposal.resendMs <= waitedMs) overdue.push(proposal);
      }
    }
    return overdue;
  }

  /**
   * Removes the old requests that nobody awaits.
   *
   * @returns The number of settled calls in the remaining requests.
   */
  forgetSettled(now: number): number {
    let count = 0;
    for (const [requestId, { arrivesBy, proposals }] of this.#requests) {
      const settled = proposals.filter(({ isSettled }) => isSettled);
      const isOver = settled.length === proposals.length &&
        now >= (arrivesBy ?? now) + ABANDONED_MS;
      if (isOver) this.#requests.delete(requestId);
      else for (const { callCount } of settled) count += callCount;
    }
    return count;
  }

  clear(): void {
    this.#requests.clear();
  }
}
