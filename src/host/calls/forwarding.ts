/**
 * Proposals that a member has sent to the leader, and the results of applied
 * entries that the member stores until the leader responds.
 *
 * @module
 */
import type { Entry, LogIndex, MemberId, Term } from "../../core/types.ts";
import type { ApplyOutcome } from "../../rsm/machine_runner.ts";
import { MAX_BATCH_COUNT, type Proposal, RESEND_MS } from "./proposal.ts";

/**
 * Milliseconds to wait for the response of a leader after it was replaced or
 * its connection was lost. A leader that has transferred its leadership still
 * responds, but the response may arrive after the first entry of the next
 * leader.
 */
const LAST_ANSWER_MS = 500;

/** The state of a member when it sent proposals to the leader. */
interface Sent {
  /** The leader. */
  readonly to: MemberId;
  readonly term: Term;
  /**
   * Last applied index. The entries of the proposals have higher indexes.
   */
  readonly appliedIndex: LogIndex;
}

/** Proposals that were sent to the leader in one message. */
interface ForwardedCall<R> extends Sent {
  readonly proposals: readonly Proposal<R>[];
  /** Time of the first tick after the proposals were sent. */
  sentAt: number | null;
  /**
   * Time at which the member stops waiting for the response. `null` while the
   * leader that received the proposals is connected and was not replaced.
   */
  giveUpAt: number | null;
}

/** Proposals that were sent to a leader and have no response yet, by request id. */
export class ForwardedProposals<R> {
  readonly #calls = new Map<number, ForwardedCall<R>>();

  /** Number of messages without a response. */
  get size(): number {
    return this.#calls.size;
  }

  /** Adds proposals that were sent in one message. */
  add(requestId: number, proposals: readonly Proposal<R>[], sent: Sent): void {
    this.#calls.set(requestId, {
      ...sent,
      proposals,
      sentAt: null,
      giveUpAt: null,
    });
  }

  /**
   * Returns the proposals that a response refers to. The response to an earlier
   * copy may already have arrived, so check the stage of each proposal.
   */
  take(requestId: number): readonly Proposal<R>[] | undefined {
    const call = this.#calls.get(requestId);
    this.#calls.delete(requestId);
    return call?.proposals;
  }

  /**
   * Called when the connection to a member was lost. If the process of this
   * member has ended, no response will arrive. The next call of
   * {@linkcode takeOverdue} then returns the proposals that were sent to the
   * member. Otherwise, a response may still be on the way, so `takeOverdue`
   * returns them only after `LAST_ANSWER_MS`.
   */
  peerLost(node: MemberId, now: number, hasEnded: boolean): void {
    const giveUpAt = hasEnded ? now : now + LAST_ANSWER_MS;
    for (const call of this.#calls.values()) {
      if (call.to !== node) continue;
      call.giveUpAt = Math.min(call.giveUpAt ?? Infinity, giveUpAt);
    }
  }

  /**
   * Returns the proposals that the leader did not answer in time. Some may be
   * returned twice.
   *
   * @param appliedTerm Term of the last applied entry. New leaders have replaced
   * the leaders of all earlier terms.
   */
  takeOverdue(now: number, appliedTerm: Term): Proposal<R>[] {
    const overdue: Proposal<R>[] = [];
    for (const [requestId, call] of this.#calls) {
      call.sentAt ??= now;
      if (call.term < appliedTerm) call.giveUpAt ??= now + LAST_ANSWER_MS;
      if (call.giveUpAt !== null && now >= call.giveUpAt) {
        this.#calls.delete(requestId);
        overdue.push(...call.proposals);
        continue;
      }
      const waitedMs = now - call.sentAt;
      if (waitedMs < RESEND_MS) continue;
      // Keep the call, because the leader may only be slow.
      for (const proposal of call.proposals) {
        if (proposal.resendMs <= waitedMs) overdue.push(proposal);
      }
    }
    return overdue;
  }

  /**
   * Returns the index up to which the stored outcomes can be dropped. Outcomes
   * above this index may belong to proposals whose response is still missing.
   * If a response has been missing for `RESEND_MS`, its repeatable proposals do
   * not count, because this member sends them again.
   */
  appliedBefore(now: number): LogIndex {
    for (const { appliedIndex, proposals, sentAt } of this.#calls.values()) {
      // The oldest call comes first and has the lowest index.
      const isNeeded = now - (sentAt ?? now) < RESEND_MS ||
        proposals.some(({ isSettled, resendMs }) =>
          !isSettled && resendMs === Infinity
        );
      if (isNeeded) return appliedIndex;
    }
    return Infinity;
  }

  /**
   * Removes messages whose proposals are all settled, because their responses
   * are no longer needed.
   */
  forgetSettled(): void {
    for (const [requestId, { proposals }] of this.#calls) {
      const isOver = proposals.every(({ isSettled }) => isSettled);
      if (isOver) this.#calls.delete(requestId);
    }
  }

  /** Removes all calls. */
  clear(): void {
    this.#calls.clear();
  }
}

/**
 * Largest number of stored outcomes. Before the leader's response to a batch
 * arrives, this member may already have applied the batch and later commands.
 * The limit is enough for the largest batch and as many later commands.
 */
const MAX_COUNT = 2 * MAX_BATCH_COUNT;

/** The terms and outcomes of entries that were applied together. */
interface AppliedBatch<R> {
  readonly first: LogIndex;
  readonly terms: readonly Term[];
  readonly outcomes: readonly ApplyOutcome<R>[];
}

/** The outcomes of the entries that one member has applied most recently. */
export class AppliedHistory<R> {
  #batches: AppliedBatch<R>[] = [];
  /** Number of stored outcomes. */
  #count = 0;

  /**
   * Adds the outcomes of these entries. Drops the oldest outcomes if there are
   * more than `MAX_COUNT`.
   */
  add(entries: readonly Entry[], outcomes: readonly ApplyOutcome<R>[]): void {
    const first = entries[0]?.index;
    if (first === undefined) return;
    const terms = entries.map(({ term }) => term);
    this.#batches.push({ first, terms, outcomes });
    this.#count += outcomes.length;
    while (this.#count > MAX_COUNT && this.#batches.length > 1) {
      this.#count -= this.#batches.shift()?.outcomes.length ?? 0;
    }
  }

  /** Returns the outcome of the entry at an index, if it is still stored. */
  find(
    index: LogIndex,
  ): { readonly term: Term; readonly outcome: ApplyOutcome<R> } | undefined {
    for (const { first, outcomes, terms } of this.#batches) {
      const [outcome, term] = [outcomes[index - first], terms[index - first]];
      if (outcome === undefined || term === undefined) continue;
      return { term, outcome };
    }
    return undefined;
  }

  /** Removes outcomes that are not needed, up to the index `through`. */
  drop(through: LogIndex): void {
    const isNeeded = ({ first, outcomes }: AppliedBatch<R>) =>
      first + outcomes.length - 1 > through;
    const from = this.#batches.findIndex(isNeeded);
    const dropped = this.#batches.splice(0, from < 0 ? Infinity : from);
    for (const { outcomes } of dropped) this.#count -= outcomes.length;
  }
}
