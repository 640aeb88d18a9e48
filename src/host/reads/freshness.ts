/**
 * Measures how old the state of a member may be.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import { Milestones } from "../../core/milestones.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { LogIndex, MemberId, Term } from "../../core/types.ts";

export interface FreshnessOptions {
  /** Current reading of the clock. */
  readonly now: number;
  /**
   * The first timestamp of this run. The timestamps on the heartbeat responses
   * of different runs are far apart (H96).
   */
  readonly firstTimestamp: number;
}

/**
 * Computes an upper bound on the staleness of this member's state, by tracking
 * a time T such that all writes acknowledged before T are applied.
 *
 * A message's arrival time proves nothing, because it may have sat in a socket
 * buffer during a suspension. Instead, a follower timestamps its heartbeat
 * responses with its own time, and the leader echoes a timestamp once a quorum has
 * confirmed its leadership after the timestamp arrived.
 *
 * The leader itself uses the time at which it sent the latest heartbeats that a
 * quorum has acknowledged. In a group that quiesces between writes, appends
 * carry the same times.
 */
export class Freshness {
  readonly #firstTimestamp: number;
  readonly #startedAt: number;
  /** The latest leader and the highest commit index that it has sent. */
  #latest: { from: MemberId; term: Term; commitIndex: LogIndex } | null = null;
  /**
   * Highest commit index that earlier leaders have sent. It becomes 0 when the
   * latest leader echoes a timestamp.
   */
  #earlierCommit: LogIndex = 0;
  /**
   * The first commit index that a leader has sent since this member last had no
   * leader. `null` until then.
   */
  #rejoinIndex: LogIndex | null = null;
  /** Pending values of `#currentAt`, each valid once its index is applied. */
  #pendingTimes = new Milestones();
  /**
   * The sender and the term of the last heartbeat with a timestamp. `null` if this
   * member has led since then.
   */
  #leader: Pick<Message, "from" | "term"> | null = null;
  /** Time of the start or of the last clock jump. Earlier times are ignored. */
  #lowWaterMark: number;
  /**
   * All writes acknowledged before this time are applied. `null` if unknown.
   */
  #currentAt: number | null = null;

  constructor({ now, firstTimestamp }: FreshnessOptions) {
    this.#startedAt = now;
    this.#lowWaterMark = now;
    this.#firstTimestamp = firstTimestamp;
  }

  /** Returns the timestamp for a heartbeat response that is sent at `now`. */
  timestamp(now: number): number {
    return this.#firstTimestamp +
      Math.max(0, Math.floor(now - this.#startedAt));
  }

  /** Handles a message from the leader that the core has accepted. */
  heard(message: Message, appliedIndex: LogIndex, now: number): void {
    // After a restart, `quiesce` may be the only message that the leader sends.
    if (
      message.type !== "appendEntries" && message.type !== "heartbeat" &&
      message.type !== "quiesce"
    ) {
      return;
    }
    // The `commitIndex` of a heartbeat never exceeds this member's log.
    // `leaderCommit` is the commit index of the leader.
    const committed = message.type === "heartbeat"
      ? message.leaderCommit ?? message.commitIndex
      : message.commitIndex;
    this.#rejoinIndex ??= committed;
    const { from, term } = message;
    if (this.#latest?.from !== from || this.#latest.term !== term) {
      this.#earlierCommit = this.#knownCommit;
      this.#latest = { from, term, commitIndex: 0 };
    }
    // Messages may be reordered, so keep the highest index, even though a
    // faulty leader's wrong index then lasts until the leader changes.
    this.#latest.commitIndex = Math.max(this.#latest.commitIndex, committed);
    if (message.type === "quiesce" || message.echoedTimestamp === undefined) {
      return;
    }
    // A leader that echoes a timestamp knows all earlier commits, so drop its
    // predecessors' indexes, which could be too high.
    if (message.echoedTimestamp > 0) {
      this.#earlierCommit = 0;
      this.#follow(message);
    }
    const respondedAt = this.#startedAt + message.echoedTimestamp -
      this.#firstTimestamp;
    // For a timestamp of an earlier run, `respondedAt` is in the future or long
    // before the start of this run. `#recordCurrentAt` ignores times before the start.
    if (respondedAt <= now) {
      this.#recordCurrentAt(respondedAt, committed, appliedIndex);
    }
  }

  /**
   * Called on every tick. Updates the latest time at which this member was
   * certainly the leader.
   */
  recordLeadership(
    core: Pick<RawNode, "ledAt" | "commitIndex">,
    appliedIndex: LogIndex,
    now: number,
  ): void {
    const { ledAt } = core;
    if (ledAt === -Infinity) return;
    this.#follow(null);
    this.#recordCurrentAt(Math.min(ledAt, now), core.commitIndex, appliedIndex);
  }

  /** Records that the machine has applied all entries up to this index. */
  applied(appliedIndex: LogIndex): void {
    this.#pendingTimes.reach(appliedIndex);
    const { value } = this.#pendingTimes;
    // Keep the latest time, because heartbeats may arrive out of order.
    if (value > (this.#currentAt ?? this.#lowWaterMark)) {
      this.#currentAt = value;
    }
  }

  /**
   * Discards all recorded times, which would look too recent if the clock
   * stopped during a suspension (H117).
   */
  clockJumped(now: number): void {
    this.#lowWaterMark = now;
    this.#pendingTimes = new Milestones();
    this.#currentAt = null;
  }

  /** Records that the group may be committing entries without this member. */
  lostLeader(): void {
    this.#rejoinIndex = null;
  }

  /** Returns true if the entries that it missed without a leader are applied. */
  hasRejoined(appliedIndex: LogIndex): boolean {
    return appliedIndex >= (this.#rejoinIndex ?? Infinity);
  }

  /** Returns true if all entries known to be committed are applied. */
  caughtUp(appliedIndex: LogIndex): boolean {
    return this.#latest !== null && appliedIndex >= this.#knownCommit;
  }

  /**
   * Returns how long this member's state may have been out of date, in
   * milliseconds. Returns `null` if this is unknown.
   */
  staleMs(now: number): number | null {
    return this.#currentAt === null ? null : now - this.#currentAt;
  }

  get #knownCommit(): LogIndex {
    return Math.max(this.#earlierCommit, this.#latest?.commitIndex ?? 0);
  }

  /** Discards pending times if the leader is new. */
  #follow(leader: Pick<Message, "from" | "term"> | null): void {
    const known = this.#leader;
    if (known?.from === leader?.from && known?.term === leader?.term) return;
    this.#leader = leader;
    this.#pendingTimes = new Milestones();
  }

  /**
   * Records that all writes acknowledged before `at` are in the log at or below
   * the index `committed`.
   */
  #recordCurrentAt(
    at: number,
    committed: LogIndex,
    appliedIndex: LogIndex,
  ): void {
    if (at <= this.#lowWaterMark) return;
    // Promote pending values first, because the new one may replace one.
    this.applied(appliedIndex);
    this.#pendingTimes.add(committed, at);
    this.applied(appliedIndex);
  }
}
