/**
 * Parts of a member's state. The functions that change them are in
 * `departure.ts`, `failover.ts`, `priority.ts`, `quiesce.ts`, `reads.ts`,
 * `replication.ts` and `transfer.ts`.
 *
 * @module
 */
import type { StateVisitor } from "./state_dump.ts";
import type { Slice } from "./log_parts.ts";
import type { RemovalReason, RequestPreVote } from "./message.ts";
import {
  type Entry,
  entryBytes,
  type LogIndex,
  type MemberId,
} from "./types.ts";

/** A report from another member that this member was removed. */
export interface Removal {
  /** Why this member was removed. */
  readonly reason: RemovalReason;
  /** Configuration version of the member that reported the removal. */
  readonly version: number;
}

/**
 * The reported removal of this member, and the removals that this leader must
 * report to others.
 */
export class Departure {
  /** Set when another member reports this member's removal; never cleared. */
  removal: Removal | null = null;
  /**
   * On a leader: ticks since it stopped being a voter. On other members: ticks
   * since the member last asked the voters to confirm its removal.
   */
  ticks = 0;
  /** Removed members that this leader still has to notify. */
  removedToNotify: MemberId[] = [];
  /**
   * Members that the latest membership change removed. After a restart or a
   * snapshot, that change is unknown, so the list contains all removed members.
   */
  lastRemoved: readonly MemberId[] = [];

  /** Called when the term or the role changes. */
  reset(): void {
    this.removedToNotify = [];
  }
}

/** A report that the leader's process has ended. Only followers have one. */
export class Suspicion {
  /** The leader whose process is reported as ended; `null` for none. */
  of: MemberId | null = null;
  /** Ticks until this member asks for pre-votes; 0 once it has asked. */
  waitTicks = 0;
  /** The last pre-vote request that was ignored because there was a leader. */
  held: RequestPreVote | null = null;

  /** Discards the report, for example because the leader sent a message. */
  clear(): void {
    this.of = null;
    this.waitTicks = 0;
    this.held = null;
  }
}

/**
 * A follower promises its leader to ignore other candidates for some time. This
 * class stores that promise. On a leader, it stores the limits of the lease.
 */
export class Lease {
  /**
   * Ticks for which this member still ignores all candidates except
   * `promisedTo`. It does not campaign either, unless the leader transfers
   * leadership to it. A change of role or term does not end the promise.
   */
  ignoreCandidateTicks: number;
  /**
   * The leader to which this member gave its latest promise; `null` if this
   * member has promised nothing since its start.
   */
  promisedTo: MemberId | null = null;
  /**
   * Whether this leader has told a member to campaign. The leader then has no
   * lease for the rest of its term, because every member may vote for that
   * candidate at any time (H99, H115). `false` if this member does not lead.
   */
  isForfeited = false;
  /**
   * Heartbeats that were sent at or before this time do not extend the lease,
   * even if they are answered later.
   */
  floorMs = 0;

  constructor(ignoreCandidateTicks: number) {
    this.ignoreCandidateTicks = ignoreCandidateTicks;
  }
}

/** A leader's search for a voter of higher priority. */
export class Preference {
  /** Whether a member of higher priority has answered in this term. */
  isSought = false;
  /**
   * The voter of higher priority that was ready to lead at the last tick.
   * `null` if there was none.
   */
  target: MemberId | null = null;
  /**
   * On a leader: number of consecutive ticks at which `target` was ready to
   * lead. On other members: number of ticks for which `lastTarget` has led.
   */
  fitTicks = 0;
  /**
   * Factor for the wait before a transfer. Doubles with each transfer, and
   * returns to 1 when `lastTarget` has led for long enough or is removed. A new
   * term does not change it, because the target of a transfer always starts a
   * new term, even if it then loses.
   */
  backOff = 1;
  /** Target of the last transfer; `null` after {@linkcode forgetFailures}. */
  lastTarget: MemberId | null = null;
  /** Last index of the log at the last tick. */
  lastIndex = 0;

  /** Called when the term or the role changes. */
  reset(): void {
    this.isSought = false;
    this.target = null;
    this.fitTicks = 0;
    this.lastIndex = 0;
  }

  /** Called when `lastTarget` has led for long enough or was removed. */
  forgetFailures(): void {
    this.lastTarget = null;
    this.backOff = 1;
  }

  /** Forgets `target` and resets `fitTicks`. */
  restart(): void {
    this.target = null;
    this.fitTicks = 0;
  }
}

/** Whether this member is quiesced, and how long it has been idle. */
export class Quiescence {
  /** Whether this member ignores ticks. Candidates never quiesce. */
  isQuiesced = false;
  /** Ticks for which this leader has been idle. */
  idleTicks = 0;
  /** Last index of this leader's log at the last tick. */
  lastIndex = 0;
  /**
   * Members that did not answer before this leader quiesced. They may lack
   * entries. Empty while awake, and on followers.
   */
  absent: readonly MemberId[] = NOBODY;

  /** Wakes this member if it is quiesced. Restarts the count of idle ticks. */
  end(): void {
    this.isQuiesced = false;
    this.idleTicks = 0;
    this.absent = NOBODY;
  }
}

const NOBODY: readonly MemberId[] = [];

/** Watches whether this member's disk completes its writes. */
export class DiskWatch {
  /**
   * Whether a term is on disk. This is true from the first flushed write on,
   * because that write always contains a term. After a restart, a member
   * without a stored term counts as new.
   */
  holdsTerm: boolean;
  /**
   * `number` of the first Ready that needed a flush. 0 if none has needed one
   * since this member started.
   */
  #first = 0;
  /** `number` of the newest Ready that needed a flush. */
  #awaited = 0;
  /** `number` of the newest Ready that is durable. */
  #durable = 0;
  /**
   * Ticks since the disk last completed a flush, counted only while a flush is
   * pending.
   */
  ticks = 0;
  readonly #stallTicks: number;

  constructor(holdsTerm: boolean, stallTicks: number) {
    this.holdsTerm = holdsTerm;
    this.#stallTicks = stallTicks;
  }

  /** Whether a flush is pending and none has completed for `stallTicks`. */
  get isStalled(): boolean {
    return this.#stallTicks > 0 && this.ticks >= this.#stallTicks;
  }

  /** Called when a Ready that must be flushed is handed out. */
  handedOut(number: number): void {
    if (this.#first === 0) this.#first = number;
    this.#awaited = number;
  }

  /** Called when the Ready `number` and all earlier ones are durable. */
  flushed(number: number): void {
    this.#durable = number;
    if (this.#first > 0 && number >= this.#first) this.holdsTerm = true;
    this.ticks = 0;
  }

  /** Passes the private fields to a visitor. */
  visit(visitor: StateVisitor): void {
    this.#first = visitor("first", this.#first);
    this.#awaited = visitor("awaited", this.#awaited);
    this.#durable = visitor("durable", this.#durable);
  }

  /** Called at every tick. */
  tick(): void {
    if (this.#awaited > this.#durable) this.ticks++;
  }
}

/** A read and the member that requested it. */
export interface ReadRequest {
  /**
   * The member that gets the answer. For the leader's own reads, the leader.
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
 * Reads that wait until a quorum has answered the leader's heartbeats. The leader
 * sends heartbeats in numbered rounds. It uses each number only once in a term,
 * so a late answer cannot confirm a newer read (H96). An answer to a round also
 * confirms all earlier rounds. All reads that arrive between two rounds share the
 * next round.
 */
export class ReadOnly {
  /**
   * Reads that wait until the leader has committed an entry of its term (H93).
   */
  held: ReadRequest[] = [];
  /**
   * Reads whose round is in progress or starts next, in the order of their
   * rounds.
   */
  #pending: PendingRead[] = [];
  /** The highest round that each member has answered. */
  readonly #acked: Map<MemberId, number> = new Map();
  /** Number of the newest round; 0 before the first. */
  #round = 0;
  /** Whether reads wait for round `#round + 1`. */
  #isRoundDue = false;
  readonly #self: MemberId;
  /**
   * Returns the highest round that a member has answered. The leader itself
   * counts as having answered every round.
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

  /** Whether reads wait for a round that has not started yet. */
  get isRoundDue(): boolean {
    return this.#isRoundDue;
  }

  /** Whether reads wait for a quorum to answer a round of heartbeats. */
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
   * wait for a round. Starts a new round if a read needs one.
   */
  nextRound(): number {
    if (this.#isRoundDue) {
      this.#isRoundDue = false;
      this.#round++;
    }
    return this.#pending.length > 0 ? this.#round : 0;
  }

  /** Records that a member has answered a round. */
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

  /** Passes the private fields to a visitor. */
  visit(visitor: StateVisitor): void {
    this.#pending = visitor("pending", this.#pending);
    this.#round = visitor("round", this.#round);
    this.#isRoundDue = visitor("isRoundDue", this.#isRoundDue);
    const acked = visitor("acked", [...this.#acked]);
    for (const [id, round] of acked) this.#acked.set(id, round);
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
 * Removes payloads for witnesses. Keeps the last result, so that several
 * witnesses get the same array.
 */
export class Omission {
  #source: readonly Entry[] = [];
  #result: Slice = { entries: [], bytes: 0 };

  /** Returns the entries without payloads, and their total size. */
  of(entries: readonly Entry[]): Slice {
    if (entries !== this.#source) {
      const kept = withoutPayload(entries);
      let bytes = 0;
      for (const entry of kept) bytes += entryBytes(entry);
      this.#source = entries;
      this.#result = { entries: kept, bytes };
    }
    return this.#result;
  }
}

/**
 * Returns the entries without their payloads. Indexes and terms remain, because
 * logs are compared by them. If no entry has a payload, returns the same array.
 */
export function withoutPayload(entries: readonly Entry[]): readonly Entry[] {
  if (!entries.some(({ type }) => type === "command")) return entries;
  return entries.map((entry): Entry => {
    const { type, term, index } = entry;
    return type === "command" ? { type: "omitted", term, index } : entry;
  });
}
