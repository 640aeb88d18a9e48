/**
 * Checks of single members while they run. Each class checks one rule.
 *
 * @module
 */
import {
  type CoreConfig,
  DEFAULT_CONFIG,
  resolveConfig,
} from "../../../../src/core/config.ts";
import type { Message } from "../../../../src/core/message.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import type { ReadState, Ready } from "../../../../src/core/ready.ts";
import type { ProgressStatus } from "../../../../src/core/status.ts";
import {
  type ConfState,
  type Entry,
  entryBytes,
  type LogIndex,
  type MemberId,
  type Term,
} from "../../../../src/core/types.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { VirtualTime } from "../../../../src/simulator/base/virtual_time.ts";
import type { SimOptions } from "../../../../src/simulator/options/options.ts";
import { PromotionChecks } from "./conf_checks.ts";
import { isQuorum } from "../../../../src/simulator/checks/conf_model.ts";
import { LeaderStates, WitnessChecks } from "./leader_checks.ts";
import type {
  GroupHandle,
  MemberView,
} from "../../../../src/simulator/checks/member_view.ts";
import type { RaftChecks } from "./raft_checks.ts";

/** A member with everything that the checks of this file look at. */
export interface CheckedMember extends MemberView {
  /** Options that the core was started with. */
  readonly config: Partial<CoreConfig>;
  /** The member's public API; `undefined` until the member has started. */
  readonly handle: GroupHandle | undefined;
  readonly host: { readonly clock: { readonly ratePermille: number } };
  holdsLease(): boolean;
}

export interface MemberCheckParts {
  readonly options: SimOptions;
  readonly members: readonly CheckedMember[];
  readonly raft: RaftChecks;
  readonly marks: MarkCounter;
  readonly time: VirtualTime;
}

export class MemberChecks {
  readonly #raft: RaftChecks;
  readonly #quiescence: QuiescenceChecks;
  readonly #bounds: BoundChecks;
  readonly #leases: LeaseChecks;
  readonly #leaderships: QuorumContactChecks;
  readonly #promotions = new PromotionChecks();
  readonly #witnesses: WitnessChecks;
  readonly #statuses: StatusChecks;

  constructor({ options, members, raft, marks, time }: MemberCheckParts) {
    const { electionTicks = DEFAULT_CONFIG.electionTicks } = options.core;
    this.#raft = raft;
    this.#bounds = new BoundChecks(options, marks);
    this.#quiescence = new QuiescenceChecks(electionTicks, marks);
    this.#leases = new LeaseChecks(members, raft);
    this.#leaderships = new QuorumContactChecks(electionTicks);
    this.#witnesses = new WitnessChecks(electionTicks, marks);
    const electionMs = electionTicks * options.clock.tickMs;
    this.#statuses = new StatusChecks({ electionMs, marks, raft, time });
  }

  stepped(member: CheckedMember, core: RawNode): void {
    this.#raft.observe(member, core);
    this.#leases.stepped();
    this.#statuses.stepped();
    this.#witnesses.stepped(core);
    this.#quiescence.stepped(core);
    if (core.quiesced) this.#leaderships.ticked(core);
  }

  hears(message: Message): void {
    this.#leaderships.heard(message);
  }

  heard(core: RawNode, message: Message): void {
    this.#statuses.heard(core, message);
    this.#quiescence.heard(core, message);
  }

  /**
   * Called for each tick of a member.
   *
   * @param before The core's state before the tick.
   */
  ticked(
    member: CheckedMember,
    core: RawNode,
    before: Pick<RawNode, "lastIndex" | "quiesced">,
  ): void {
    this.#promotions.ticked(core, before.lastIndex);
    const { checkQuorum } = member.config;
    if (!before.quiesced) this.#quiescence.ticked(core);
    this.stepped(member, core);
    this.#bounds.check(member, core);
    this.#raft.confs.ticked(member, core);
    this.#leases.ticked(member);
    this.#statuses.ticked(member, core);
    if (checkQuorum !== false) this.#leaderships.ticked(core);
    this.#witnesses.ticked(core);
  }

  readyTaken(member: CheckedMember, core: RawNode, ready: Ready): void {
    this.#promotions.readyTaken(core, ready);
    this.#raft.readyTaken(member, core, ready);
    this.#witnesses.readyTaken(core, ready);
  }
}

type LeaseView = Pick<CheckedMember, "id" | "core" | "holdsLease">;

export class LeaseChecks {
  readonly #members: readonly LeaseView[];
  readonly #raft: Pick<RaftChecks, "committed" | "newestTerm">;
  #newestTerm = 0;

  constructor(
    members: readonly LeaseView[],
    raft: Pick<RaftChecks, "committed" | "newestTerm">,
  ) {
    this.#members = members;
    this.#raft = raft;
  }

  /**
   * Called after each step of a member. Checks all leases if there is a new
   * leader.
   */
  stepped(): void {
    if (this.#raft.newestTerm === this.#newestTerm) return;
    this.#newestTerm = this.#raft.newestTerm;
    for (const member of this.#members) this.ticked(member);
  }

  ticked(member: LeaseView): void {
    const { core, id } = member;
    if (core?.role !== "leader" || !member.holdsLease()) return;
    const { committed, newestTerm } = this.#raft;
    if (newestTerm > core.term) {
      fail(
        "leaseSafety",
        `Leader ${id} of term ${core.term} has a lease, but term ${newestTerm} already has a leader`,
      );
    }
    if (core.commitIndex >= committed.lastIndex) return;
    fail(
      "leaseSafety",
      `Leader ${id} of term ${core.term} has a lease and knows commit index ${core.commitIndex}, but ${committed.lastIndex} is committed`,
    );
  }
}

/**
 * Election timeouts within which a leader that lost its quorum must step down.
 * It allows for leadership transfers, which delay check-quorum.
 */
const MAX_TIMEOUTS = 8;

/**
 * Responses that a leader has received since its election or its last
 * configuration change.
 */
interface Contacts {
  conf: ConfState | undefined;
  /** Ticks since the election or the last configuration change. */
  ticks: number;
  /**
   * Tick at which each member last responded. A member that has not responded
   * yet counts as if it had responded at tick 0.
   */
  readonly heardAt: Map<MemberId, number>;
}

export class QuorumContactChecks {
  readonly #offices = new LeaderStates<Contacts>(() => (
    { conf: undefined, ticks: 0, heardAt: new Map() }
  ));
  readonly #maxTicks: number;

  /** @param electionTicks Interval at which leaders check their quorum. */
  constructor(electionTicks: number) {
    this.#maxTicks = MAX_TIMEOUTS * electionTicks;
  }

  heard({ from, to, term, type }: Message): void {
    const tenure = this.#offices.at(to, term);
    if (type === "appendEntriesResponse" || type === "heartbeatResponse") {
      tenure?.heardAt.set(from, tenure.ticks);
    }
  }

  /** Called for each tick of a member with check-quorum. */
  ticked(core: RawNode): void {
    const { id, term, conf, quiesced } = core;
    const tenure = this.#offices.of(core);
    if (tenure === undefined) return;
    if (tenure.conf !== conf || quiesced) {
      tenure.conf = quiesced ? undefined : conf;
      tenure.ticks = 0;
      tenure.heardAt.clear();
      return;
    }
    const oldest = ++tenure.ticks - this.#maxTicks;
    if (oldest <= 0) return;
    const isHeard = (voter: MemberId) =>
      voter === id || (tenure.heardAt.get(voter) ?? 0) >= oldest;
    if (isQuorum(conf, isHeard)) return;
    fail(
      "leaderEligible",
      `Leader ${id} of term ${term} has not heard from a quorum for ${this.#maxTicks} ticks`,
    );
  }
}

/**
 * Checks that a leader hears from a quorum before it quiesces again, because live
 * queries treat a quiesced leader as current. Check-quorum does not ensure this:
 * its timer restarts at each wake, and never expires if the leader quiesces early.
 */
class QuiescenceChecks {
  readonly #leaders = new LeaderStates(() => (
    { isAwake: true, awakeTicks: 0, responders: new Set<MemberId>() }
  ));
  readonly #electionTicks: number;
  readonly #marks: MarkCounter;

  constructor(electionTicks: number, marks: MarkCounter) {
    this.#electionTicks = electionTicks;
    this.#marks = marks;
  }

  heard(core: RawNode, message: Message): void {
    const { from, type } = message;
    if (type === "appendEntries" && message.sentAt !== undefined) {
      this.#marks.hit(
        message.quiesce ? "quietNotice" : "quietAppend",
      );
    }
    if (type !== "appendEntriesResponse" && type !== "heartbeatResponse") {
      return;
    }
    const leader = this.#leaders.of(core);
    if (leader?.isAwake || !core.quiesced) leader?.responders.add(from);
  }

  /** Called for each tick that the core has not ignored. */
  ticked(core: RawNode): void {
    const leader = this.#leaders.of(core);
    if (leader !== undefined) leader.awakeTicks++;
  }

  stepped(core: RawNode): void {
    const leader = this.#leaders.of(core);
    if (leader === undefined) return;
    const wasAwake = leader.isAwake;
    leader.isAwake = !core.quiesced;
    if (leader.isAwake || !wasAwake) return;
    const { awakeTicks, responders } = leader;
    if (!isQuorum(core.conf, (id) => id === core.id || responders.has(id))) {
      fail(
        "leaderEligible",
        `Leader ${core.id} has quiesced without hearing from a quorum`,
      );
    }
    if (awakeTicks < this.#electionTicks) {
      const isComplete = core.absent.length === 0;
      this.#marks.hit(isComplete ? "quiescedEarly" : "quiescedEarlyWithoutOne");
    }
    if (awakeTicks === 0) this.#marks.hit("quiescedBetweenTicks");
    leader.awakeTicks = 0;
    responders.clear();
  }
}

/** Only every n-th call examines the full status of a member. */
const SAMPLE_INTERVAL = 5;

export class BoundChecks {
  readonly #limits: CoreConfig;
  /**
   * How far the uncommitted size may exceed its limit: by one proposal, which
   * batches at most one call per client plus one probe.
   */
  readonly #maxProposalBytes: number;
  readonly #marks: MarkCounter;
  #looks = 0;

  constructor({ core, clients }: SimOptions, marks: MarkCounter) {
    this.#marks = marks;
    this.#limits = resolveConfig(core);
    this.#maxProposalBytes = this.#limits.maxEntryBytes * clients.batchCount *
      (clients.count + 1);
  }

  check(member: MemberView, core: RawNode): void {
    if (++this.#looks % SAMPLE_INTERVAL !== 0) return;
    const status = core.status();
    const { maxUncommittedBytes, maxInflightCount, maxPendingReads } =
      this.#limits;
    expectWithin(
      member,
      "uncommitted bytes",
      status.uncommittedBytes,
      Math.max(maxUncommittedBytes, this.#maxProposalBytes),
    );
    expectWithin(member, "reads", status.pendingReads, maxPendingReads);
    for (const progress of status.progress) {
      const { id, inflightCount } = progress;
      expectWithin(
        member,
        `appends in flight to ${id}`,
        inflightCount,
        maxInflightCount,
      );
      const isWitness = core.conf.witnesses.includes(id);
      this.#checkWindow(member, progress, isWitness);
    }
  }

  /**
   * Checks the total size of the entries in flight to a follower. The total
   * may exceed the limit by the size of the last append.
   */
  #checkWindow(
    member: MemberView,
    progress: ProgressStatus,
    isWitness: boolean,
  ): void {
    const { id, state, matchIndex, nextIndex } = progress;
    if (state !== "replicate") return;
    const { maxAppendBytes, maxInflightBytes } = this.#limits;
    let bytes = 0;
    let largest = maxAppendBytes;
    for (let i = matchIndex + 1; i < nextIndex; i++) {
      const entry = member.disk.written.entryAt(i);
      const size = entry === undefined ? 0 : sentBytes(entry, isWitness);
      bytes += size;
      largest = Math.max(largest, size);
    }
    const limit = maxInflightBytes - 1 + largest;
    if (bytes > maxAppendBytes && bytes >= maxInflightBytes) {
      this.#marks.hit("windowFullOfBytes");
    }
    expectWithin(member, `bytes in flight to ${id}`, bytes, limit);
  }
}

function sentBytes(entry: Entry, isWitness: boolean): number {
  const { term, index, type } = entry;
  return isWitness && type === "command"
    ? entryBytes({ type: "omitted", term, index })
    : entryBytes(entry);
}

function expectWithin(
  { id }: MemberView,
  what: string,
  value: number,
  limit: number,
): void {
  if (value <= limit) return;
  fail(
    "boundedQueues",
    `Member ${id} has ${value} ${what}, expected at most ${limit}`,
  );
}

/** The state of the group when a member requested a read index. */
interface StateAtRead {
  readonly leastIndex: LogIndex;
  readonly newestTerm: Term;
}

/** Checks the read indexes of one member (thesis §6.4). */
export class ReadChecks {
  readonly #raft: RaftChecks;
  readonly #asked = new Map<number, StateAtRead>();

  constructor(raft: RaftChecks) {
    this.#raft = raft;
  }

  asks(context: number): void {
    const { committed, newestTerm } = this.#raft;
    this.#asked.set(context, { leastIndex: committed.lastIndex, newestTerm });
  }

  /**
   * A read index must cover everything that was committed before the request,
   * or the read would not be linearizable (H93, H94).
   */
  confirmed(
    { conf, id, role, term }: RawNode,
    { context, index }: ReadState,
  ): void {
    const asked = this.#asked.get(context);
    if (asked === undefined) return;
    this.#asked.delete(context);
    const { leastIndex, newestTerm } = asked;
    if (index < leastIndex) {
      fail(
        "readIndex",
        `Member ${id} got read index ${index}, but ${leastIndex} was committed before its request`,
      );
    }
    if (role === "leader" && term < newestTerm) {
      fail(
        "readIndex",
        `Leader ${id} of term ${term} confirmed a read, although term ${newestTerm} already had a leader before the request`,
      );
    }
    if (conf.witnesses.includes(id)) {
      fail(
        "readIndex",
        `Witness ${id} got read index ${index}, but has no data to read`,
      );
    }
  }
}

/** Ticks between status checks. */
const STATUS_INTERVAL = 8;

/**
 * How far `staleMs` may understate staleness, since clocks have millisecond
 * resolution and hosts ignore short suspensions.
 */
const TOLERANCE_MS = 25;

export interface StatusCheckParts {
  /** Shortest election timeout. */
  readonly electionMs: number;
  readonly raft: Pick<RaftChecks, "committed">;
  readonly time: Pick<VirtualTime, "now">;
  readonly marks: MarkCounter;
}

type StatusView = Pick<CheckedMember, "id" | "handle" | "host">;

/** Compares the status of members with the actual state of the group. */
class StatusChecks {
  readonly #parts: StatusCheckParts;
  /** Time at which each entry was committed, from index 1 on. */
  readonly #committedAt: number[] = [];
  /** Highest commit index that a core has received from its leaders. */
  readonly #told = new WeakMap<RawNode, LogIndex>();
  #ticks = 0;

  constructor(parts: StatusCheckParts) {
    this.#parts = parts;
  }

  stepped(): void {
    const { raft: { committed }, time } = this.#parts;
    while (this.#committedAt.length < committed.lastIndex) {
      this.#committedAt.push(time.now);
    }
  }

  heard(core: RawNode, message: Message): void {
    const { from, term, type } = message;
    if (
      type !== "appendEntries" && type !== "heartbeat" && type !== "quiesce"
    ) return;
    if (from !== core.leader || term !== core.term) return;
    const told = type === "heartbeat"
      ? message.leaderCommit ?? message.commitIndex
      : message.commitIndex;
    this.#told.set(core, Math.max(this.#told.get(core) ?? 0, told));
  }

  ticked(member: StatusView, core: RawNode): void {
    if (++this.#ticks % STATUS_INTERVAL !== 0) return;
    const status = member.handle?.status();
    if (status === undefined || status.stopped !== null) return;
    const { appliedIndex, behind, ready, staleMs } = status;
    if (ready && !behind) {
      this.#checkReady(core, appliedIndex, staleMs ?? Infinity);
    }
    if (staleMs !== null) this.#checkAge(member, appliedIndex, staleMs);
  }

  /**
   * Checks a ready member that is not `behind`. A leader must have applied all
   * commits of earlier terms. Any member must have applied those and the last
   * commit index that its leader sent, or be less than an election timeout stale.
   */
  #checkReady(core: RawNode, appliedIndex: LogIndex, staleMs: number): void {
    const isLeader = core.role === "leader";
    const known = isLeader
      ? core.commitIndex
      : this.#told.get(core) ?? Infinity;
    const earlier = this.#parts.raft.committed.lastIndexBefore(core.term);
    const least = Math.max(
      isLeader ? earlier : 0,
      staleMs < this.#parts.electionMs ? 0 : Math.max(earlier, known),
    );
    if (appliedIndex >= least) return;
    fail(
      "statusTruth",
      `Member ${core.id} (${core.role}) is ready with applied index ${appliedIndex}, but knows a leader that had committed ${least}`,
    );
  }

  /**
   * Checks that `staleMs` is at least the time since the first missing entry
   * was committed.
   */
  #checkAge(
    { host, id }: StatusView,
    appliedIndex: LogIndex,
    staleMs: number,
  ): void {
    const { marks, time } = this.#parts;
    const missingSince = this.#committedAt[appliedIndex];
    if (missingSince === undefined) return;
    marks.hit("staleStatus");
    const { ratePermille } = host.clock;
    const ageMs = (time.now - missingSince) * ratePermille / 1000;
    if (staleMs >= ageMs - TOLERANCE_MS) return;
    fail(
      "statusTruth",
      `Member ${id} reports an age of ${staleMs} ms, but entry ${
        appliedIndex + 1
      } was committed ${Math.floor(ageMs)} ms ago and is missing`,
    );
  }
}
