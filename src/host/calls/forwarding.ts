/**
 * Requests with proposals that a member has forwarded to the leader, until the
 * member knows whether and where the leader has appended them.
 *
 * It learns this from whatever comes first:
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
import type { EntryId, LogIndex, MemberId, Term } from "../../core/types.ts";
import { type Proposal, RESEND_MS } from "./proposal.ts";

/**
 * Milliseconds to wait for a request after the connection to its leader was lost
 * or a snapshot may have covered its entry. The response may still be on the way.
 */
const LAST_RESPONSE_MS = 500;

/** The state of a member when it sent a request. */
interface Sent {
  /** The leader. */
  readonly to: MemberId;
  /** The only term in which the leader may append the request. */
  readonly term: Term;
  /** The entries of the request have higher indexes. */
  readonly commitIndex: LogIndex;
}

/** Proposals that were sent to the leader in one message. */
interface Request<R> extends Sent {
  /**
   * Some may have been settled or sent again since, so users must check the stage
   * of each proposal.
   */
  readonly proposals: readonly Proposal<R>[];
  /** Time of the first tick after the request was sent. */
  sentAt: number | null;
  /** Time at which the member stops waiting. `null` while all is well. */
  giveUpAt: number | null;
  /**
   * True if the member has skipped entries that may contain the request id. That
   * it has not seen the id then proves nothing.
   */
  mayBeSkipped: boolean;
}

/** The forwarded requests whose fate is not known yet, by request id. */
export class ForwardedRequests<R> {
  readonly #requests = new Map<number, Request<R>>();

  get size(): number {
    return this.#requests.size;
  }

  add(requestId: number, proposals: readonly Proposal<R>[], sent: Sent): void {
    this.#requests.set(requestId, {
      ...sent,
      proposals,
      sentAt: null,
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
    // The entry that was applied at this index lacked the request id, so it has
    // replaced the request. `takeSuperseded` will return the request.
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
   * Called if this member does not get to see the commands up to `last`, because
   * it has installed a snapshot or is a witness.
   */
  skipped(last: EntryId): void {
    for (const request of this.#requests.values()) {
      const isLater = request.term > last.term ||
        request.commitIndex >= last.index;
      if (!isLater) request.mayBeSkipped = true;
    }
  }

  /**
   * Called when the connection to a member was lost. If the process of this
   * member has ended, no response will arrive, and the next call of
   * {@linkcode takeOverdue} returns the proposals that were sent to the member.
   * Otherwise, it returns them after `LAST_RESPONSE_MS`.
   */
  peerLost(peer: MemberId, now: number, hasEnded: boolean): void {
    const giveUpAt = hasEnded ? now : now + LAST_RESPONSE_MS;
    for (const request of this.#requests.values()) {
      if (request.to !== peer) continue;
      request.giveUpAt = Math.min(request.giveUpAt ?? Infinity, giveUpAt);
    }
  }

  /**
   * Returns the proposals whose fate is still unknown after their time has run
   * out. Some may be returned twice.
   */
  takeOverdue(now: number): Proposal<R>[] {
    const overdue: Proposal<R>[] = [];
    for (const [requestId, request] of this.#requests) {
      request.sentAt ??= now;
      if (request.mayBeSkipped) request.giveUpAt ??= now + LAST_RESPONSE_MS;
      if (request.giveUpAt !== null && now >= request.giveUpAt) {
        this.#requests.delete(requestId);
        for (const proposal of request.proposals) overdue.push(proposal);
        continue;
      }
      const waitedMs = now - request.sentAt;
      if (waitedMs < RESEND_MS) continue;
      // Keep the request, because the leader may only be slow.
      for (const proposal of request.proposals) {
        if (proposal.resendMs <= waitedMs) overdue.push(proposal);
      }
    }
    return overdue;
  }

  /** Removes the requests whose proposals are all settled. */
  forgetSettled(): void {
    for (const [requestId, { proposals }] of this.#requests) {
      const isOver = proposals.every(({ isSettled }) => isSettled);
      if (isOver) this.#requests.delete(requestId);
    }
  }

  clear(): void {
    this.#requests.clear();
  }
}
