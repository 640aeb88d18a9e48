/**
 * What a leader knows about one member: how much of the log the member has, and
 * whether it keeps up. `flow.ts` limits the appends to the member.
 *
 * @module
 */
import type { CoreConfig } from "./config.ts";
import { BatchSize, Inflights } from "./flow.ts";
import { assertInvariant } from "./invariant.ts";
import { Milestones } from "./milestones.ts";
import type { LogIndex } from "./types.ts";

/** How a leader replicates to a follower (thesis §10.2). */
export type ProgressState = "probe" | "replicate" | "snapshot";

export interface ProgressOptions {
  readonly matchIndex: LogIndex;
  readonly nextIndex: LogIndex;
  readonly config: CoreConfig;
  readonly learner: boolean;
}

/**
 * A leader's view of one member.
 *
 * Invariants:
 *
 * - `matchIndex` is below `nextIndex`.
 * - `matchIndex` never decreases within a term (H26).
 * - The window of appends in flight is empty unless the state is `replicate`
 *   (H32).
 */
export class Progress {
  /**
   * Last index known to be durable on the member and equal to the leader's log.
   */
  matchIndex: LogIndex;
  /**
   * The next index to send. In `probe`, this is a guess. In `replicate`, it
   * follows the last entry sent. In `snapshot`, it is `pendingSnapshotIndex +
   * 1`.
   */
  nextIndex: LogIndex;
  /**
   * - `probe`: one append per heartbeat, until a response shows where the logs
   *   match.
   * - `replicate`: appends are sent as soon as there are entries.
   * - `snapshot`: no appends are sent until the snapshot has arrived.
   */
  state: ProgressState = "probe";
  /**
   * Index of the snapshot that is being sent; 0 unless the state is `snapshot`.
   */
  pendingSnapshotIndex: LogIndex = 0;
  /** Whether the leader heard from the member since the last quorum check. */
  recentActive = false;
  /**
   * Whether the leader waits for a response before it sends more. Set when a
   * probe is in flight or the window is full. Cleared by responses to
   * heartbeats (H32).
   */
  flowPaused = false;
  /** Appends in flight. */
  readonly inflights: Inflights;
  /** Maximum size of an append. */
  readonly batch: BatchSize;
  /**
   * Whether the member has lost entries that it had acknowledged (H80).
   *
   * - `suspected`: the member has rejected the entry at `matchIndex`. It may
   *   have sent this rejection before it got the entry, so the leader rechecks.
   *   Meanwhile, the member does not count towards commits.
   * - `proven`: the member has also rejected the recheck.
   */
  loss: "none" | "suspected" | "proven" = "none";
  /**
   * The leader's last index when the member last rejected an entry that it had
   * acknowledged. After a log loss, only acknowledgements above this index
   * count.
   */
  newestAtDenial: LogIndex = 0;
  /**
   * Commit index that was last sent to the member. Lowered when `nextIndex`
   * falls, because the member cannot commit entries that it does not have.
   */
  sentCommit: LogIndex = 0;
  /**
   * Upper bound on the entries that the member can have received in this term,
   * kept while `matchIndex` is 0. It becomes 0 if the member turns out to have
   * more, which only another leader of this term can have sent (H145).
   */
  sentThrough: LogIndex;
  /** Whether the member is a learner. Learners do not count in quorums. */
  learner: boolean;
  /** Id of the pending `Load` of entries for this member; 0 for none. */
  loadId = 0;
  /**
   * End of the lease that the member granted, on the leader's
   * clock; `-Infinity` if it has granted none.
   */
  grantedUntilMs: number = -Infinity;
  /**
   * When the latest acknowledged heartbeat was sent, on the leader's clock;
   * `-Infinity` before the first response.
   */
  respondedAt: number = -Infinity;
  /**
   * Timestamps from the member's heartbeat responses. Each is echoed once a
   * quorum has responded to a heartbeat sent after its arrival.
   */
  readonly timestamps: Milestones = new Milestones();
  /** Measures whether the member is alive and keeps up. */
  readonly catchUp: CatchUpTracker = new CatchUpTracker();

  constructor(options: ProgressOptions) {
    this.matchIndex = options.matchIndex;
    this.nextIndex = options.nextIndex;
    this.sentThrough = options.nextIndex;
    this.learner = options.learner;
    this.inflights = new Inflights(
      options.config.maxInflightCount,
      options.config.maxInflightBytes,
    );
    this.batch = new BatchSize(options.config);
  }

  /**
   * Last index that counts as stored by the member: `matchIndex`, or 0 while
   * the member may have lost its log (see `loss`).
   */
  get countedIndex(): LogIndex {
    return this.loss === "none" ? this.matchIndex : 0;
  }

  /**
   * Whether the member is known to have lost acknowledged entries. It counts in
   * no quorum until it acknowledges a new entry, for example after an operator
   * has reattached the lost disk.
   */
  get lostLog(): boolean {
    return this.loss === "proven";
  }

  /** True if no append may be sent now. */
  get paused(): boolean {
    return this.state === "snapshot" || this.flowPaused;
  }

  /**
   * Detects a denial: a rejection of the last entry that the member had
   * acknowledged. The next probe then waits for a heartbeat response, to avoid
   * a tight loop of probes and rejections.
   *
   * @param isRecheck Whether the rejected append was a recheck. Only such a
   * rejection is certainly newer than the acknowledgement: the network can delay
   * and duplicate an older one any number of times (H26).
   * @returns True if the rejection is a denial.
   */
  maybeDeny(rejected: LogIndex, isRecheck: boolean): boolean {
    const isDenial = this.state === "probe" && rejected > 0 &&
      rejected === this.matchIndex && this.nextIndex === rejected + 1;
    if (!isDenial) return false;
    if (this.loss === "none") this.loss = "suspected";
    else if (isRecheck) this.loss = "proven";
    this.flowPaused = true;
    return true;
  }

  /**
   * Whether the next append tests for log loss; see `AppendEntries.recheck`.
   */
  get needsRecheck(): boolean {
    return this.loss !== "none" && this.nextIndex === this.matchIndex + 1;
  }

  /** Switches to `probe`, resuming after the last match or the snapshot. */
  becomeProbe(): void {
    const next = Math.max(this.matchIndex, this.pendingSnapshotIndex) + 1;
    this.#reset("probe");
    this.nextIndex = next;
    this.sentCommit = Math.min(this.sentCommit, next - 1);
  }

  /** Switches to `replicate`, resuming after the last match. */
  becomeReplicate(): void {
    this.#reset("replicate");
    this.nextIndex = this.matchIndex + 1;
  }

  /** Switches to `snapshot` until the member has installed the snapshot. */
  becomeSnapshot(index: LogIndex): void {
    this.#reset("snapshot");
    this.pendingSnapshotIndex = index;
    this.nextIndex = index + 1;
    this.sentCommit = index;
    // The host may send a newer snapshot.
    this.mayHave(Number.MAX_SAFE_INTEGER);
  }

  /** Raises `sentThrough`. */
  mayHave(index: LogIndex): void {
    if (this.sentThrough > 0 && index > this.sentThrough) {
      this.sentThrough = index;
    }
  }

  /**
   * Records that the member has all entries up to `index`.
   *
   * @returns True if this is new information.
   */
  maybeUpdate(index: LogIndex): boolean {
    if (index <= this.matchIndex) return false;
    this.matchIndex = index;
    this.nextIndex = Math.max(this.nextIndex, index + 1);
    this.flowPaused = false;
    return true;
  }

  /**
   * Handles a rejection of the append with `prevLogIndex` equal to `rejected`.
   * The follower's log may match at `hint`.
   *
   * @returns False if the rejection is a late response to an earlier append.
   * Such a rejection changes nothing (H26).
   */
  maybeDecrement(rejected: LogIndex, hint: LogIndex): boolean {
    if (this.state === "replicate") {
      if (rejected <= this.matchIndex) return false;
      this.nextIndex = this.matchIndex + 1;
      this.sentCommit = Math.min(this.sentCommit, this.nextIndex - 1);
      return true;
    }
    if (this.nextIndex - 1 !== rejected) return false;
    this.nextIndex = Math.max(
      Math.min(rejected, hint + 1),
      this.matchIndex + 1,
    );
    this.sentCommit = Math.min(this.sentCommit, this.nextIndex - 1);
    this.flowPaused = false;
    return true;
  }

  /** Records that an append with this many entries and bytes was sent. */
  sentEntries(count: number, bytes: number): void {
    if (this.state === "replicate") {
      if (count > 0) {
        this.nextIndex += count;
        this.inflights.add(this.nextIndex - 1, bytes);
      }
      this.flowPaused = this.inflights.full;
      return;
    }
    assertInvariant(this.state === "probe", "append sent during a snapshot");
    if (count > 0) this.flowPaused = true;
  }

  /**
   * Rewinds to the append with this `prevLogIndex`, which the transport has
   * refused. Earlier appends remain in flight, and sending resumes when the
   * member responds.
   */
  unsent(prevLogIndex: LogIndex): void {
    if (this.state === "snapshot") return;
    const last = Math.max(prevLogIndex, this.matchIndex);
    this.nextIndex = Math.min(this.nextIndex, last + 1);
    this.sentCommit = Math.min(this.sentCommit, this.matchIndex);
    this.flowPaused = true;
    this.inflights.freeAfter(last);
    this.batch.shrink();
  }

  /**
   * Returns true if the follower was sent entries that it does not yet know to
   * be committed, which justifies an empty append.
   */
  canBumpCommit(commitIndex: LogIndex): boolean {
    return commitIndex > this.sentCommit &&
      this.sentCommit < this.nextIndex - 1;
  }

  #reset(state: ProgressState): void {
    this.flowPaused = false;
    this.pendingSnapshotIndex = 0;
    this.state = state;
    this.inflights.reset();
    this.batch.forget();
    this.loadId = 0;
  }
}

/**
 * Measures whether one member is alive and keeps up. Time is counted in the
 * leader's ticks, so clock jumps have no effect. A new leader starts with no
 * measurements.
 */
export class CatchUpTracker {
  /**
   * Ticks since the member last responded from its current address; `Infinity`
   * before its first response.
   */
  silentTicks: number = Infinity;
  /**
   * How many consecutive ticks the member has been behind. Resets after each
   * round of replication that took less than an election timeout.
   */
  lagTicks = 0;
  /**
   * Whether the last round of replication took less than an election timeout
   * (thesis §4.2.1). If so, the member lags only by the entries that arrived
   * during that round.
   */
  isCaughtUp = false;
  /** True if the member has responded that it belongs to another group. */
  isForeign = false;
  /**
   * Last index of the log when the current round began; -1 before the first
   * round.
   */
  #roundEnd: LogIndex = -1;
  /** Ticks since the current round began. */
  #roundTicks = 0;

  /** Called when the member has responded to a message. */
  heard(): void {
    this.silentTicks = 0;
    this.isForeign = false;
  }

  /**
   * Called when the address of the member changes. The new address may be
   * wrong, so the member counts as silent until it responds.
   */
  moved(): void {
    this.silentTicks = Infinity;
    this.isForeign = false;
  }

  /**
   * Called at every tick of the leader.
   *
   * @param matchIndex Last index that the member is known to have.
   * @param lastIndex Last index of the leader's log.
   * @param electionTicks Length of an election timeout.
   */
  tick(
    matchIndex: LogIndex,
    lastIndex: LogIndex,
    electionTicks: number,
  ): void {
    this.silentTicks++;
    this.lagTicks = matchIndex < lastIndex ? this.lagTicks + 1 : 0;
    this.#tickRound(matchIndex, lastIndex, electionTicks);
  }

  #tickRound(
    matchIndex: LogIndex,
    lastIndex: LogIndex,
    electionTicks: number,
  ): void {
    if (this.#roundEnd < 0) {
      this.#roundEnd = lastIndex;
      return;
    }
    this.#roundTicks++;
    if (this.#roundTicks >= electionTicks) this.isCaughtUp = false;
    if (matchIndex < this.#roundEnd) return;
    this.isCaughtUp = this.#roundTicks < electionTicks;
    if (this.isCaughtUp) this.lagTicks = Math.min(this.lagTicks, 1);
    this.#roundEnd = lastIndex;
    this.#roundTicks = 0;
  }
}
