/**
 * The state of one member and its role transitions. The other files in this
 * folder operate on this class, while outside callers use `RawNode`. To avoid
 * import cycles, the state of each feature lives in `state/`.
 *
 * Numbers such as H02 refer to known pitfalls in Raft implementations, which
 * `docs/internals/hazards.md` lists. Sections such as §6.4 refer to Ongaro's
 * thesis about Raft.
 *
 * @module
 */
import { type CoreConfig, resolveConfig, resolveProfile } from "./config.ts";
import { assertInvariant, assertOrder } from "./invariant.ts";
import { RemovalState } from "./state/removal.ts";
import { DiskWatch } from "./disk_watch.ts";
import { LeaderLease, ReadOnly } from "./state/reads.ts";
import { WitnessFilter } from "./witness_filter.ts";
import { Quiescence } from "./state/quiesce.ts";
import { FailureDetector } from "./state/failover.ts";
import type {
  AppendEntries,
  Heartbeat,
  Message,
  ProposeResponse,
} from "./message.ts";
import type { Progress } from "./progress.ts";
import { RaftLog } from "./raft_log.ts";
import type { Load, ReadState, RestoredState } from "./ready.ts";
import { isVoter, isWitness, Tracker } from "./tracker.ts";
import type {
  Entry,
  EntryId,
  HardState,
  LogConflict,
  LogIndex,
  MemberId,
  Role,
  SoftState,
  Term,
} from "./types.ts";
import type { Profile } from "./profile.ts";

/** What a member needs to start. */
export interface RawNodeOptions {
  /** Id of this member. */
  readonly id: MemberId;
  /** Options that differ from the defaults. */
  readonly config?: Partial<CoreConfig> | undefined;
  /** The state that the member's storage returned. */
  readonly restored: RestoredState;
  /** Returns random numbers, uniform in [0, 1). */
  readonly random: () => number;
  /**
   * Lets a leader save heartbeats while its host is crowded.
   *
   * @ignore
   */
  readonly host?: {
    /**
     * Whether the host has so many awake members that their heartbeats are a
     * burden. A leader then waits briefly for the responses to one heartbeat
     * before it sends the next. Unless `quiesceTicks` is 0, it also quiesces as
     * soon as its work is done, and a write wakes it without heartbeats.
     */
    readonly isCrowded: boolean;
    /** Reads the clock of `tick`. */
    now(): number;
  } | undefined;
  /**
   * Copied into the first entry of each term that this member leads.
   *
   * @ignore
   */
  readonly historyId?: string | undefined;
}

/** One member of a group. Only the core accesses its fields. */
export class Raft {
  readonly id: MemberId;
  readonly config: CoreConfig;
  /** The rules that only tests can turn off. */
  readonly profile: Profile;
  readonly log: RaftLog;
  readonly tracker: Tracker;
  /** Reads waiting for this leader to confirm its leadership. */
  readonly readOnly: ReadOnly;

  /** Durable. Never decreases. */
  term: Term;
  /**
   * The candidate that this member voted for in `term`. Durable, like the term.
   * Reset to `null` only if the term changes (H02).
   */
  vote: MemberId | null;
  /** Changes only in the `become…` methods. */
  role: Role = "follower";
  /**
   * The leader of `term`, if known. Equals `id` if and only if this member is
   * the leader.
   */
  leader: MemberId | null = null;

  /** The member to which leadership is being transferred; `null` for none. */
  transferTarget: MemberId | null = null;
  /**
   * The log may contain a membership change up to this index, so the leader
   * must apply it before proposing another change (H83).
   */
  pendingConfIndex: LogIndex = 0;
  /**
   * Payload bytes of the uncommitted entries from `uncommittedFrom` on (H35); 0
   * unless leader.
   */
  uncommittedBytes = 0;
  /**
   * On a leader: index of the first entry after the empty entry that started
   * the term. 0 on other members.
   */
  uncommittedFrom: LogIndex = 0;

  /**
   * Ticks since the last contact with the leader, or since this member's
   * campaign began. On a leader: ticks since the last quorum check.
   */
  electionElapsed = 0;
  /** Ticks since the last heartbeat. Counted only on a leader. */
  heartbeatElapsed = 0;
  /**
   * Time of the last tick or quiet wake-up on a monotonic clock, in whole
   * milliseconds. Rounded down and never decreasing; 0 without a clock.
   */
  now = 0;
  /** The timestamp for responses to heartbeats; see `RawNode.step`. */
  timestamp = 0;
  /**
   * Index of the entry that created the current configuration. Never decreases.
   */
  confIndex: LogIndex;
  /** The highest commit index that is guaranteed to survive a crash. */
  durableCommit: LogIndex;
  /**
   * Ticks left to act on a leadership transfer; 0 if none is pending. The
   * follower may have to apply a membership change first, and gives up after an
   * election timeout, as the leader does (H113).
   */
  pendingTransferTicks = 0;
  /**
   * Election timeout in ticks. A new one is drawn at every change of term or
   * role (H16).
   */
  electionTimeout = 0;

  /**
   * The lease that this member has granted to a leader. On a leader,
   * also the limits of its own lease.
   */
  readonly lease: LeaderLease;
  /** Tracks whether the leader's process is suspected to have exited. */
  readonly failureDetector: FailureDetector = new FailureDetector();
  readonly disk: DiskWatch;
  /** Whether the host was stalled, and so unable to lead, at the last tick. */
  isHostStalled = false;
  /** Whether this leader has tried a transfer since it became stalled. */
  hasHandedOver = false;
  /** Whether this member is quiesced, and how long it has been idle. */
  readonly quiescence: Quiescence = new Quiescence();
  /** What this member knows about removals. */
  readonly removal: RemovalState = new RemovalState();
  /** See `RawNode.conflict`. */
  conflict: LogConflict | null = null;
  readonly witnessFilter: WitnessFilter = new WitnessFilter();
  /**
   * Whether this member may have lost entries that it has acknowledged (H80).
   * Set for an initial member that starts with an empty log and no term, and
   * for a member whose log ends before a configuration that it has applied.
   * Such a member votes only for candidates with an empty log.
   *
   * Cleared when the member votes, becomes leader, or has an entry of its
   * leader's term and all entries that this leader has committed.
   */
  mayHaveLostLog: boolean;
  /**
   * Index of the last snapshot that this member has received since it started;
   * 0 for none.
   */
  receivedSnapshot: LogIndex = 0;
  /**
   * `sentAt` of the first heartbeat after that snapshot. `null` if none has
   * arrived.
   */
  firstSentAt: number | null = null;

  /** Messages that may be sent before pending writes are durable. */
  messages: Message[] = [];
  /** Messages that must wait until the next Ready's write is durable. */
  messagesAfterPersist: Message[] = [];
  /** Confirmed reads of this member. */
  readStates: ReadState[] = [];
  /** Entries to read from storage. */
  loads: Load[] = [];
  /** Responses to proposals that this member forwarded. */
  forwardResponses: ProposeResponse[] = [];

  readonly host: NonNullable<RawNodeOptions["host"]>;

  #lastLoadId = 0;
  readonly #random: () => number;
  readonly #offer: { readonly historyId?: string };

  constructor(options: RawNodeOptions) {
    const { historyId, id, restored } = options;
    assertInvariant(
      Number.isSafeInteger(id) && id > 0,
      `member id is ${
        typeof id === "string" ? `"${id}" (a string)` : id
      }, expected a whole number above 0`,
    );
    this.id = id;
    this.readOnly = new ReadOnly(id);
    this.config = resolveConfig(options.config ?? {});
    this.profile = resolveProfile(this.config);
    this.#random = options.random;
    this.host = options.host ?? { isCrowded: false, now: () => 0 };
    this.#offer = historyId === undefined ? {} : { historyId };
    this.log = new RaftLog(restored, this.config);
    const known = restored.conf;
    const start = known !== undefined && known.index <= restored.appliedIndex &&
        known.index > restored.snapshot.index
      ? known
      : restored.snapshot;
    const missed = restored.tail.find(({ index, type }) =>
      type === "confChange" && index > start.index &&
      index <= restored.appliedIndex
    );
    assertInvariant(
      missed === undefined,
      `the configuration of index ${start.index} was restored, but the membership change at index ${missed?.index} is applied`,
    );
    const { conf } = start;
    this.confIndex = start.index;
    this.removal.lastRemoved = conf.removed;
    this.tracker = new Tracker(conf, this.config, this.log.lastIndex + 1);
    this.durableCommit = this.log.commitIndex;
    this.term = restored.hardState.term;
    this.vote = restored.hardState.vote;
    const isEmpty = this.config.guardEmptyLog && isVoter(conf, id) &&
      this.term === 0 && this.log.lastIndex === 0;
    this.mayHaveLostLog = isEmpty || (known?.index ?? 0) > this.log.lastIndex;
    this.disk = new DiskWatch(this.term > 0, this.config.stallTicks);
    // Lease grants are not stored, so a restarted member assumes that it has
    // granted one (H95), unless it has no stored term.
    const mayHaveGranted = this.config.leaseMs > 0 && this.disk.holdsTerm;
    this.lease = new LeaderLease(
      Math.max(
        mayHaveGranted ? this.config.electionTicks : 0,
        restored.grantedTicks ?? 0,
      ),
    );
    this.drawElectionTimeout();
  }

  /**
   * Whether the disk or the host is stalled. If so, the member must not lead.
   */
  get isStalled(): boolean {
    return this.disk.isStalled || this.isHostStalled;
  }

  /**
   * The leader, or `null` if it has been silent for an election timeout.
   * Members that cannot campaign keep `leader` set beyond that, because they
   * may have to wake it.
   */
  get liveLeader(): MemberId | null {
    const isLost = this.role === "follower" &&
      this.electionElapsed >= this.electionTimeout;
    return isLost ? null : this.leader;
  }

  /** The role of this member and the leader of its term. */
  get softState(): SoftState {
    return { role: this.role, leader: this.leader };
  }

  /**
   * Whether a Ready has content, apart from changes of hard state and soft
   * state.
   */
  get hasOutput(): boolean {
    const { log } = this;
    return this.messages.length > 0 || this.messagesAfterPersist.length > 0 ||
      this.readOnly.isRoundDue || log.hasUnwritten ||
      log.pendingBootstrapConf !== undefined || log.hasCommitted ||
      log.needsApplyLoad || this.readStates.length > 0 || this.loads.length > 0;
  }

  /** The state that must be durable. */
  get hardState(): HardState {
    return { term: this.term, vote: this.vote, commit: this.log.commitIndex };
  }

  /**
   * Whether this member may campaign: it must be a voter that is neither a
   * witness (H12, H89) nor removed. It must not be refilling a lost log,
   * because it may be the only voter of an outdated configuration (H80). Nor
   * may it be restoring its state machine, because it could serve no requests.
   */
  get promotable(): boolean {
    const { conf } = this.tracker;
    return isVoter(conf, this.id) && !isWitness(conf, this.id) &&
      this.conflict === null && this.removal.notice === null &&
      !(this.mayHaveLostLog && this.log.lastIndex > 0) &&
      !this.log.isRestoring;
  }

  /** Whether an entry of the current term is committed (H93). */
  get committedInTerm(): boolean {
    return this.log.runs.termAt(this.log.commitIndex) === this.term;
  }

  /** Lets a member whose log is not matched yet check a message for conflicts. */
  withOutline<M extends AppendEntries | Heartbeat>(
    message: M,
    { matchIndex, sentThrough }: Progress,
  ): M {
    return matchIndex > 0
      ? message
      : { ...message, termStarts: this.log.termStarts.encode(), sentThrough };
  }

  /** Sends a message that does not depend on pending writes. */
  send(message: Message): void {
    this.messages.push(message);
  }

  /**
   * Sends a message after all changes up to now are durable (thesis §3.8).
   * Required for promises such as votes and acknowledgements.
   */
  sendAfterPersist(message: Message): void {
    this.messagesAfterPersist.push(message);
  }

  /** Returns a unique id for a {@linkcode Load}. */
  newLoadId(): number {
    return ++this.#lastLoadId;
  }

  /**
   * Becomes a follower of `leader` in `term`; `null` if the leader is unknown.
   * The log does not change (H22). The vote is reset only if the term changes
   * (H02).
   */
  becomeFollower(term: Term, leader: MemberId | null): void {
    assertInvariant(leader !== this.id, "a follower cannot be its own leader");
    this.#reset(term);
    this.role = "follower";
    this.leader = leader;
  }

  /** Starts asking for pre-votes. Does not change the term or the vote. */
  becomePreCandidate(): void {
    assertInvariant(
      this.role !== "leader",
      "a leader cannot become a preCandidate",
    );
    this.role = "preCandidate";
    this.leader = null;
    this.failureDetector.clear();
    this.tracker.votes.clear();
  }

  /** Raises the term and votes for this member. */
  becomeCandidate(): void {
    assertInvariant(
      this.role !== "leader",
      "a leader cannot become a candidate",
    );
    this.#reset(this.term + 1);
    this.role = "candidate";
    this.vote = this.id;
  }

  /** Becomes leader and appends an empty entry (thesis §6.4). */
  becomeLeader(): void {
    assertInvariant(
      this.role === "candidate",
      "only a candidate can become leader",
    );
    assertInvariant(
      this.vote === this.id,
      "a new leader has not voted for itself",
    );
    assertOrder(
      this.log.runs.lastTerm,
      this.term,
      "last term of the log <= term",
    );
    this.#reset(this.term);
    this.role = "leader";
    this.leader = this.id;
    this.mayHaveLostLog = false;
    const own = this.tracker.progress.get(this.id);
    if (own !== undefined) {
      own.becomeReplicate();
      own.recentActive = true;
    }
    // Entries of earlier terms may contain a membership change. Accept no other
    // change before these entries are applied.
    this.pendingConfIndex = this.log.lastIndex;
    const index = this.log.lastIndex + 1;
    this.log.append({ type: "noop", term: this.term, index, ...this.#offer });
    this.uncommittedFrom = index + 1;
  }

  /** Appends commands to the leader's log. `bytes` is their total size. */
  appendCommands(commands: readonly Uint8Array[], bytes: number): EntryId {
    assertInvariant(
      this.role === "leader",
      "only a leader may append commands",
    );
    assertInvariant(
      this.transferTarget === null,
      "commands were appended during a leadership transfer",
    );
    const first = this.log.lastIndex + 1;
    const { term } = this;
    let index = first;
    for (const data of commands) {
      this.log.append({ type: "command", term, index, data });
      index++;
    }
    this.uncommittedBytes += bytes;
    return { term, index: first };
  }

  /**
   * Commits the entries that a quorum has stored, if the last one is of the
   * current term (§3.6.2).
   *
   * @returns True if the commit index moved.
   */
  maybeCommit(): boolean {
    const index = this.tracker.quorumMatch();
    const from = this.log.commitIndex + 1;
    if (index < from || this.log.runs.termAt(index) !== this.term) return false;
    const counted = Math.max(from, this.uncommittedFrom);
    for (let i = counted; i <= index; i++) {
      this.uncommittedBytes -= payloadBytes(this.log.tail.at(i));
    }
    assertOrder(0, this.uncommittedBytes, "0 <= uncommittedBytes");
    return this.log.commitTo(index);
  }

  /**
   * Draws an election timeout, uniform in [electionTicks, 2 * electionTicks).
   */
  drawElectionTimeout(electionTicks: number = this.config.electionTicks): void {
    this.electionTimeout = electionTicks +
      Math.floor(this.#random() * electionTicks);
  }

  #reset(term: Term): void {
    assertOrder(this.term, term, "current term <= new term");
    if (term > this.term) {
      this.term = term;
      this.vote = null;
    }
    this.leader = null;
    this.pendingTransferTicks = 0;
    this.electionElapsed = 0;
    this.heartbeatElapsed = 0;
    this.drawElectionTimeout();
    this.transferTarget = null;
    this.lease.isForfeited = false;
    this.failureDetector.clear();
    this.quiescence.end();
    this.removal.reset();
    this.pendingConfIndex = 0;
    this.uncommittedBytes = 0;
    this.uncommittedFrom = 0;
    this.readOnly.reset();
    this.tracker.reset(
      this.id,
      this.log.stableIndex,
      this.log.lastIndex + 1,
    );
  }
}

/** Bytes of an entry that count towards `maxUncommittedBytes`. */
export function payloadBytes(entry: Entry | undefined): number {
  return entry?.type === "command" ? entry.data.length : 0;
}
