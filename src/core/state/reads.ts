/**
 * The state that `../reads.ts` keeps in a member.
 *
 * @module
 */
import type { LogIndex, MemberId } from "../types.ts";

/** A read and the member that requested it. */
export interface ReadRequest {
  /**
   * The member that gets the response. For the leader's own reads, the leader.
   */
  readonly from: MemberId;
  /** Identifies the read for the requesting member. */
  readonly context: number;
}

/** A read together with the commit index at its arrival. */
interface PendingRead extends ReadRequest {
  readonly round: number;
  readonly index: LogIndex;
}

/**
 * Reads waiting for a quorum to confirm the leader. Heartbeats go out in rounds
 * whose numbers are unique within a term, so a late response cannot confirm a
 * newer read (H96). A response also confirms all earlier rounds, and reads that
 * arrive between two rounds share the next one.
 */
export class ReadOnly {
  /** Reads waiting for the leader to commit an entry of its term (H93). */
  held: ReadRequest[] = [];
  /**
   * Reads whose round is in progress or starts next, in the order of their
   * rounds.
   */
  #pending: PendingRead[] = [];
  /** The highest round that each member has responded to. */
  readonly #acked: Map<MemberId, number> = new Map();
  /** Number of the newest round; 0 before the first. */
  #round = 0;
  /** Whether reads are waiting for round `#round + 1`. */
  #isRoundDue = false;
  readonly #self: MemberId;
  /**
   * Returns the highest round that a member has responded to. The leader itself
   * counts as having responded to every round.
   */
  readonly ackedBy: (id: MemberId) => number = (id) =>
    id === this.#self ? this.#round : this.#acked.get(id) ?? 0;

  constructor(self: MemberId) {
    this.#self = self;
  }

  /** Number of waiting reads, including those in `held`. */
  get count(): number {
    return this.held.length + this.#pending.length;
  }

  /** Whether reads are waiting for a round that has not started yet. */
  get isRoundDue(): boolean {
    return this.#isRoundDue;
  }

  /** Whether reads are waiting for a quorum to answer a heartbeat round. */
  get hasPending(): boolean {
    return this.#pending.length > 0;
  }

  /** Adds a read to the next round. */
  add(request: ReadRequest, index: LogIndex): void {
    const { from, context } = request;
    this.#pending.push({ from, context, round: this.#round + 1, index });
    this.#isRoundDue = true;
  }

  /**
   * Returns the round number for heartbeats that are sent now, or 0 if no reads
   * are waiting. Starts a new round if a read needs one.
   */
  nextRound(): number {
    if (this.#isRoundDue) {
      this.#isRoundDue = false;
      this.#round++;
    }
    return this.#pending.length > 0 ? this.#round : 0;
  }

  /** Records that a member has responded to a round. */
  acknowledge(from: MemberId, round: number): void {
    // Ignore rounds that were never started.
    if (round > this.#round) return;
    if (round > (this.#acked.get(from) ?? 0)) this.#acked.set(from, round);
  }

  /**
   * Removes and returns the reads of all rounds up to the round `confirmed`.
   */
  take(confirmed: number): PendingRead[] {
    let done = 0;
    while ((this.#pending[done]?.round ?? Infinity) <= confirmed) done++;
    return done === 0 ? [] : this.#pending.splice(0, done);
  }

  /** Removes and returns the reads in `held`. */
  takeHeld(): ReadRequest[] {
    const held = this.held;
    this.held = [];
    return held;
  }

  /** Discards all reads because the term has ended. */
  reset(): void {
    this.held = [];
    this.#pending = [];
    this.#acked.clear();
    this.#round = 0;
    this.#isRoundDue = false;
  }
}

/**
 * On a follower, the lease that it has granted. On a leader, the limits of the
 * lease that it holds.
 */
export class LeaderLease {
  /**
   * Ticks left during which this member ignores all candidates except
   * `grantedTo`. It does not campaign either, unless the leader transfers
   * leadership to it. A change of role or term does not end the grant.
   */
  ignoreCandidateTicks: number;
  /**
   * The leader to which this member last granted a lease; `null` if it
   * has granted none since it started.
   */
  grantedTo: MemberId | null = null;
  /**
   * Whether this leader has told a member to campaign. The leader then has no
   * lease for the rest of its term, because every member may vote for that
   * candidate at any time (H99, H115). `false` if this member does not lead.
   */
  isForfeited = false;
  /**
   * Heartbeats that were sent at or before this time do not extend the lease,
   * even if their responses arrive later.
   */
  lowWaterMarkMs = 0;
  /** The value of `ignoreCandidateTicks` when this member started. */
  readonly initialTicks: number;

  constructor(ignoreCandidateTicks: number) {
    this.initialTicks = ignoreCandidateTicks;
    this.ignoreCandidateTicks = ignoreCandidateTicks;
  }
}
