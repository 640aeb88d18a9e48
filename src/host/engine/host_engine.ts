/**
 * The host's event loop. Each turn delivers messages and ticks to the members,
 * flushes their messages and writes in one batch, and then applies committed
 * entries.
 *
 * @module
 */
import { MAX_INDEX_MS } from "../../codec/batch.ts";
import type { Message } from "../../core/message.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import { isForMember } from "../../contracts/envelopes.ts";
import type { HostMetrics } from "../../contracts/host_metrics.ts";
import type {
  HostEvent,
  IgnoredReason,
  StopReason,
  Waiting,
} from "../../contracts/status.ts";
import type { OpenedStorage, Storage } from "../../contracts/storage.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
  TransportHandler,
} from "../../contracts/transport.ts";
import { BulkLane } from "../limits/bulk_lane.ts";
import type { Clock } from "../../util/clock.ts";
import { GroupDirectory } from "../group_directory.ts";
import { GroupSlots } from "../limits/group_slots.ts";
import { HostShedder } from "../limits/host_shedder.ts";
import { LatePeers } from "./late_peers.ts";
import { DeferredReviews } from "../reports/deferred_reviews.ts";
import { LeaseGuard } from "./lease_guard.ts";
import { Ticker } from "../../util/timers.ts";
import {
  type GroupPeers,
  PeerConnections,
  type Sender,
} from "./peer_connections.ts";
import { HostRequests } from "./host_requests.ts";
import { Outbox } from "./outbox.ts";
import { HostEventLog } from "../reports/event_log.ts";
import type { Log } from "../../util/log.ts";
import { EventStream } from "../reports/event_stream.ts";
import { WritePipeline } from "./write_pipeline.ts";
import { Tasks } from "../../util/tasks.ts";
import { OwnershipGate } from "./ownership_gate.ts";
import { Refusals } from "../reports/refusals.ts";
import type { Problem } from "../../contracts/problems.ts";
import { ProblemList } from "../../contracts/problem_list.ts";
import { checkDisk } from "../reports/disk_checks.ts";
import { TurnBudget } from "../limits/turn_budget.ts";
import {
  createSharedLimits,
  type SharedLimits,
} from "../limits/shared_limits.ts";
import type { StateMemory } from "../limits/state_memory.ts";

/**
 * A turn stops applying after it has settled this many calls. Their
 * continuations, such as writing responses, can take much longer than the
 * entries, and would hold up new requests.
 *
 * The limit rises to the number of members active in the turn. Otherwise, one
 * call to each of N groups would take N / 64 turns, each with O(N) heartbeats.
 */
export const MAX_SETTLED_PER_TURN = 64;
/**
 * With more members than this, a tick is spread over several turns. A write
 * takes several steps of network and disk I/O, and the event loop completes one
 * step between two turns. Each step would otherwise wait for all groups'
 * heartbeats.
 */
const MIN_TICK_SLICE = 128;
const MAX_TICK_SLICES = 16;
/**
 * After this many tick intervals, the rest of a tick runs at once. Otherwise, slow
 * work between the slices would delay heartbeats beyond the election timeout.
 */
const MAX_TICK_SPAN = 3;
/** A host with more awake members than this is crowded. */
const MAX_UNCROWDED = 8;
/** Milliseconds between two checks for absent members of quiesced groups. */
const ABSENCE_CHECK_MS = 5_000;
/** Milliseconds between two checks of the disk and the certificates. */
const INSPECTION_MS = 5_000;
/**
 * Groups woken per check for absent members on connected hosts, to avoid a
 * burst of heartbeats.
 */
const MAX_WOKEN = 100;
/**
 * Groups that may have a step of a migration in flight. Calls queue behind these
 * steps on every member, so one step for each of 300 groups would take seconds.
 */
const MAX_REWRITING = 8;
/** Bounds the set that deduplicates `ignored` events. */
const MAX_REPORTED_CAUSES = 4_096;

type StorageFinding = HostEvent & { readonly type: "repaired" | "damaged" };

/** A `Member`, as the engine sees it. */
export interface Participant {
  readonly group: GroupId;
  readonly id: MemberId;
  readonly peers: GroupPeers;
  readonly problems: ProblemList;
  /** True if the next turn calls {@linkcode collect}. Set by the engine. */
  marked: boolean;
  /** True if a turn will call {@linkcode applySlice}. Set by the engine. */
  applying: boolean;
  /** Turns skip a stopped member, which may still be queued. */
  readonly isStopped: boolean;
  /** True if the member needs no ticks until a message or a call wakes it. */
  readonly isQuiesced: boolean;
  /**
   * Members that did not respond to this quiesced leader. While there are any,
   * the engine periodically calls {@linkcode checkAbsentMembers}.
   */
  readonly absent: readonly MemberId[];
  /** True if {@linkcode applySlice} has work to do. */
  readonly hasApplies: boolean;
  /**
   * Handles a message from another host.
   *
   * @returns The reason why the message was ignored, or `null`.
   */
  receive(
    sender: Sender,
    envelope: Envelope<Message>,
    now: number,
  ): IgnoredReason | null;
  /** Receives a snapshot outside of turns. Resolves when it is installed. */
  receiveSnapshot(sender: Sender, transfer: SnapshotTransfer): Promise<void>;
  tick(now: number): void;
  /** Wakes the group to find out which absent members respond again. */
  checkAbsentMembers(): void;
  /** Processes the output of the core. */
  collect(now: number): void;
  /** Applies one slice of committed entries, then answers reads. */
  applySlice(now: number): void;
  /** Called if a message from this member was not sent. */
  undelivered(message: Message): void;
  /** Called when the connection to the host at `address` changed. */
  peerState(address: string, state: PeerState): void;
  /**
   * Called when the host at `address` is connected, but responds late. Returns
   * true if that wakes the member.
   */
  peerLate(address: string): boolean;
  /**
   * Called if the process may have been suspended or its clock changed. The
   * member then no longer relies on its lease (H117).
   */
  clockJumped(): void;
  /** Stops the member because of an error that it cannot recover from. */
  fail(error: unknown): void;
}

export interface HostEngineOptions {
  readonly clock: Clock;
  readonly storage: Storage;
  readonly transport: Transport;
  readonly tickMs: number;
  /** The address at which other hosts reach this host. */
  readonly address: string;
  /** The address at which clients reach this host, or `null` if unknown. */
  readonly clientAddress: string | null;
  readonly log: Log;
  readonly memory: StateMemory;
  readonly metrics?: HostMetrics | undefined;
  /** Called before a member works in a turn. Worker threads report its status. */
  readonly onWork?: ((group: GroupId) => void) | undefined;
}

/** Notified when other hosts reconnect or join. */
export interface HostObserver {
  /** Called when a host that was unreachable is connected again. */
  peerReturned(address: string): void;
  /** Called when another host has become a voter of a group. */
  voterAdded(address: string): void;
  /** Called when the host stops. */
  close(): void;
}

/** Messages that arrived together and wait for the next turn. */
interface InboundFrame {
  readonly sender: Sender;
  readonly envelopes: readonly Envelope[];
}

/** Runs the members of one host. */
export class HostEngine implements TransportHandler {
  readonly clock: Clock;
  readonly storage: Storage;
  readonly tickMs: number;
  readonly memory: StateMemory;
  readonly limits: SharedLimits = createSharedLimits(() => {
    this.#isOverLimit = true;
    this.#requestTurn();
  });
  /**
   * The minimum time for which an idle session is kept. Clients may use an old
   * index as `afterIndex` for this long. The simulator lowers it.
   */
  minSessionMs: number = MAX_INDEX_MS;
  metrics: HostMetrics | undefined;
  readonly events: EventStream<HostEvent> = new EventStream(
    () => this.#current(),
    ({ type }) =>
      type === "stopped" || type === "repaired" || type === "damaged",
  );
  readonly tasks: Tasks = new Tasks((error) => this.storageFailed(error));
  readonly ownership: OwnershipGate = new OwnershipGate(this);
  readonly budget: TurnBudget;
  readonly writeShedder: HostShedder;
  readonly readShedder: HostShedder;
  readonly pipeline: WritePipeline;
  readonly connections: PeerConnections;
  readonly requests: HostRequests;
  readonly outbox: Outbox;
  /** Sends snapshots. */
  readonly bulk: BulkLane;
  readonly rewriteSlots: GroupSlots;
  observer: HostObserver | undefined;
  /** The `RemoteFeeds` that all RPC apps of this host share, once one has readers. */
  remoteFeeds: object | undefined;
  /** The `HostBodies` that all RPC apps of this host share. */
  rpcBodies: object | undefined;
  /** Some of the counters of `HostStatus`. */
  readonly counters = { turnCount: 0, ignoredCount: 0, refusedCount: 0 };
  /** Reads and writes that were settled since a turn last began to apply. */
  settledCount = 0;
  /** The latest time slot reserved for a routine state check. */
  lastStateCheckAt: number = -Infinity;
  /** The error with which the storage failed, or `null`. */
  storageFailure: RaftError | null = null;
  /** Id of this host's data directory, or `null` until the storage is open. */
  storageId: string | null = null;
  /** See `RaftHost.drain`. */
  isDraining = false;
  readonly directory: GroupDirectory = new GroupDirectory();
  readonly #options: HostEngineOptions;
  readonly #eventLog: HostEventLog;
  readonly #ticker: Ticker;
  /** All running members. */
  readonly #members = new Map<GroupId, Participant>();
  /**
   * Members that need ticks. Members of quiesced groups need none, so a tick is
   * cheap even with thousands of groups.
   */
  readonly #awake = new Set<Participant>();
  /** Quiesced leaders with absent members, probed round-robin. */
  readonly #withAbsentMembers = new Set<Participant>();
  readonly #latePeers = new LatePeers();
  readonly #reviews: DeferredReviews;
  readonly #absenceTicker: Ticker;
  /** The problems that affect all members. */
  readonly problems: ProblemList;
  readonly log: Log;
  readonly #inspectionTicker: Ticker;
  #storageProblems: OpenedStorage["problems"];
  #diskProblems: readonly Problem[] = [];
  readonly #leaseGuard: LeaseGuard;
  /** Messages that arrived since the last turn. */
  #inbox: InboundFrame[] = [];
  /** Members to process in the next turn. Their `marked` is true. */
  #marked: Participant[] = [];
  /**
   * Members whose `applying` is true, in the order in which they apply slices.
   */
  #applying: Participant[] = [];
  /** What the storage has repaired or found damaged, without duplicates. */
  readonly #findings = new Map<string, StorageFinding>();
  /** Reported causes of `ignored` events. Cleared when a connection changes. */
  readonly #reported = new Set<string>();
  /** Why groups without data have not started yet. */
  readonly waiting: Map<GroupId, Waiting> = new Map();
  readonly refusals: Refusals = new Refusals();
  #isOverLimit = false;
  #tickDue = false;
  /** Members that the current tick has not reached yet. */
  #unticked: Participant[] = [];
  #tickBeganAt = 0;
  /** When the next tick is due if none is late. */
  #nextTickAt = -Infinity;
  /** True if other work has used up the budget while entries were waiting. */
  #isApplyOverdue = false;
  #turnScheduled = false;
  #closed = false;

  constructor(options: HostEngineOptions) {
    this.#options = options;
    this.clock = options.clock;
    this.storage = options.storage;
    this.tickMs = options.tickMs;
    this.memory = options.memory;
    this.metrics = options.metrics;
    const { clock } = options;
    this.budget = new TurnBudget(clock, this.tickMs, () => this.#requestTurn());
    this.writeShedder = new HostShedder(clock);
    this.readShedder = new HostShedder(clock);
    this.#reviews = new DeferredReviews(clock);
    this.#eventLog = new HostEventLog(
      { ...options, directory: this.directory },
      this.waiting,
      (address) => {
        const groups = [...this.#members.values()].map(({ peers }) => peers);
        return groups.some((peers) => peers.wasRemoved(address)) &&
          !groups.some(({ addresses }) => addresses.includes(address));
      },
    );
    this.events.observer = (event) => this.#eventLog.write(event);
    this.#leaseGuard = new LeaseGuard(clock.now(), clock.wallNow());
    this.pipeline = new WritePipeline({
      clock,
      metrics: { wrote: (ms) => this.metrics?.wrote(ms) },
      storage: options.storage,
      tasks: this.tasks,
      onFailure: (error) => this.storageFailed(error),
    });
    this.connections = new PeerConnections({
      ...options,
      peersOf: (group) => this.#members.get(group)?.peers,
    });
    this.requests = new HostRequests(options.address, clock, this.connections);
    this.outbox = new Outbox(
      this.connections,
      (envelopes) => this.#undelivered(envelopes),
    );
    this.bulk = new BulkLane(options.transport, clock);
    this.rewriteSlots = new GroupSlots(clock, MAX_REWRITING);
    this.#ticker = new Ticker({
      clock,
      tickMs: options.tickMs,
      phase: clock.random(),
      onTick: (lateMs) => this.#requestTick(lateMs),
    });
    this.#absenceTicker = new Ticker({
      clock,
      tickMs: ABSENCE_CHECK_MS,
      phase: clock.random(),
      onTick: () => this.#probeAbsentMembers(),
    });
    this.#inspectionTicker = new Ticker({
      clock,
      tickMs: INSPECTION_MS,
      onTick: () => this.#inspect(),
    });
    this.log = options.log;
    this.problems = new ProblemList(options.log, () => {
      for (const member of this.#members.values()) this.reportChange(member);
    });
    this.problems.add(() => options.transport.problems?.() ?? []);
    this.problems.add(() => this.#diskProblems);
    this.problems.add(() => options.memory.problems());
  }

  /** See `Transport.idleMs`. */
  get idleMs(): number | undefined {
    return this.#options.transport.idleMs;
  }

  /**
   * True if groups should quiesce early to save heartbeats. With `idleMs` they
   * do not, because a quiesced follower then needs a round trip before a write.
   */
  get isCrowded(): boolean {
    return this.#awake.size > MAX_UNCROWDED && this.idleMs === undefined;
  }

  /** @throws {RangeError} If the address is invalid for the transport. */
  checkAddress(address: string): void {
    this.#options.transport.checkAddress?.(address);
  }

  /** Lists the problems that the open storage reports, from now on. */
  watchStorage(problems: NonNullable<OpenedStorage["problems"]>): void {
    this.#storageProblems = problems;
    this.#inspect();
  }

  /** Adds a member, which then takes part in the turns. */
  add(member: Participant): void {
    this.#members.set(member.group, member);
    // With nothing to inspect, the timer would only prevent hibernation.
    if (
      this.storage.space ?? this.#storageProblems ??
        this.#options.transport.credentials
    ) {
      this.#inspectionTicker.start();
    }
    this.wake(member);
  }

  /** Ends all turns. All members must have stopped already. */
  close(): void {
    this.#closed = true;
    this.budget.close();
    this.#ticker.stop();
    this.#absenceTicker.stop();
    this.ownership.close();
    this.requests.close();
    this.observer?.close();
    this.observer = undefined;
    this.#eventLog.close();
    this.events.end();
    this.#inbox = [];
  }

  /** Reports a repair or damage to current and future subscribers. */
  found(finding: StorageFinding): void {
    this.#findings.set(JSON.stringify(finding), finding);
    this.events.emit(finding);
  }

  /** Reports why a group cannot start yet, unless the reason is the same. */
  reportWaiting(waiting: Waiting): void {
    if (this.waiting.get(waiting.group)?.reason === waiting.reason) return;
    this.waiting.set(waiting.group, waiting);
    this.events.emit({ type: "waiting", ...waiting });
  }

  /** Withdraws the report of {@linkcode reportWaiting}. */
  endWaiting(group: GroupId): void {
    this.waiting.delete(group);
    if (this.waiting.size === 0) this.#eventLog.cancelReminder();
  }

  /** Returns the events that a new subscriber receives first. */
  #current(): HostEvent[] {
    return [
      ...this.#findings.values(),
      ...[...this.waiting.values()].map((waiting) =>
        ({ type: "waiting", ...waiting }) as const
      ),
      ...[...this.connections.states].map(([address, state]) =>
        ({ type: "peer", address, state }) as const
      ),
    ];
  }

  // Called by members.

  /** Tells a worker thread of a change outside of turns. */
  reportChange({ group }: Participant): void {
    this.#options.onWork?.(group);
  }

  /** Logs the problems that have begun or ended, now or within a few seconds. */
  review(problems: ProblemList): void {
    if (this.isCrowded) this.#reviews.add(problems);
    else problems.review();
  }

  /** Requests a turn that calls the member's `collect`. */
  wake(member: Participant): void {
    this.#mark(member);
    this.#requestTurn();
  }

  /**
   * Returns false, and revokes all leases, if the monotonic and wall clocks
   * have drifted apart: a lease may have expired unnoticed.
   */
  clocksAgree(): boolean {
    const { clock } = this;
    if (this.#leaseGuard.check(clock.now(), clock.wallNow())) return true;
    for (const member of this.#members.values()) member.clockJumped();
    return false;
  }

  /** Returns the client address of a host, or `null` if unknown. */
  clientAddressAt(address: string): string | null {
    if (address === this.#options.address) return this.#options.clientAddress;
    const state = this.connections.states.get(address);
    return state?.type === "connected" ? state.clientAddress : null;
  }

  /** Counts and reports a message that a member ignored. */
  ignored(
    { address }: Sender,
    group: GroupId,
    from: MemberId,
    reason: IgnoredReason,
  ): void {
    this.counters.ignoredCount++;
    this.metrics?.refused("message", reason);
    // While a host starts its groups, it may ignore messages to thousands of them.
    const sender = reason === "unknownGroup" ? "" : `${group} ${from}`;
    const what = `${address} ${sender} ${reason}`;
    // Report each cause only once, because it may recur with every message.
    if (this.#reported.has(what)) return;
    if (this.#reported.size >= MAX_REPORTED_CAUSES) this.#reported.clear();
    this.#reported.add(what);
    this.events.emit({ type: "ignored", address, group, from, reason });
  }

  /** Removes a member that has stopped. */
  stopped(member: Participant, reason: StopReason): void {
    if (this.#members.get(member.group) !== member) return;
    this.#members.delete(member.group);
    if (this.#members.size === 0) {
      this.#inspectionTicker.stop();
      this.#reviews.clear();
    }
    this.#withAbsentMembers.delete(member);
    this.#stopTicking(member);
    const { group, id } = member;
    this.events.emit({ type: "stopped", group, id, reason });
  }

  // Called by the transport. These methods only queue what has arrived; the
  // next turn handles it.

  receive(
    address: string,
    envelopes: readonly Envelope[],
    storageId: string | null,
  ): void {
    this.connections.heard(address);
    this.#inbox.push({ sender: { address, storageId }, envelopes });
    this.#requestTurn();
  }

  peerState(address: string, state: PeerState): void {
    if (state.type === "handshakeRefused") {
      // The peer chooses the reason, so as a label it would have unbounded
      // cardinality.
      this.metrics?.refused("ownConnection", state.type);
    }
    const change = this.connections.update(address, state);
    if (state.type === "connected") this.#latePeers.delete(address);
    if (change === "unchanged") return;
    if (change === "late") {
      return this.#latePeers.add(address, this.#members.values());
    }
    this.#reported.clear();
    this.events.emit({ type: "peer", address, state });
    if (change === "returned") this.observer?.peerReturned(address);
    for (const member of this.#members.values()) {
      member.peerState(address, state);
    }
  }

  refused(
    remote: string,
    code: string,
    reason: string,
    address?: string,
  ): void {
    this.counters.refusedCount++;
    if (code === "ownCredentials") this.problems.review();
    this.metrics?.refused("connection", code);
    const now = this.clock.now();
    if (!this.refusals.add({ remote, code, reason, address }, now)) return;
    this.events.emit({ type: "refused", remote, code, reason });
  }

  async snapshot(
    address: string,
    transfer: SnapshotTransfer,
    storageId: string | null,
  ): Promise<void> {
    const { group } = transfer;
    const sender = { address, storageId };
    const member = this.#members.get(group);
    if (member !== undefined) {
      return await member.receiveSnapshot(sender, transfer);
    }
    this.ignored(sender, group, transfer.from, "unknownGroup");
    throw new RaftError(
      "unsupported",
      `Cannot receive a snapshot: group ${group} is not running on this host`,
    );
  }

  /** Notices the problems that begin or end while all members are quiesced. */
  #inspect(): void {
    this.#diskProblems = checkDisk(this.storage, this.#storageProblems);
    this.problems.review();
    for (const { problems } of this.#members.values()) {
      if (!problems.isEmpty) problems.review();
    }
  }

  // Steps of a turn.

  #requestTurn(): void {
    if (this.#turnScheduled || this.#closed || this.budget.isCoolingDown) {
      return;
    }
    this.#turnScheduled = true;
    this.clock.schedule(() => this.#turn());
  }

  #turn(): void {
    this.#turnScheduled = false;
    if (this.#closed) return;
    this.counters.turnCount++;
    const now = this.clock.now();
    this.budget.startTurn(now, this.#awake.size > 0);
    if (this.#isOverLimit) this.#reclaim();
    this.#deliver(now);
    this.#tick(now);
    const maxSettled = Math.max(MAX_SETTLED_PER_TURN, this.#marked.length);
    // Each group has its own budget lane for new commands, but all groups share
    // one lane for applying. If that lane has missed a turn, it goes first.
    // Otherwise, new commands would use up the budget and few would finish.
    const appliesFirst = this.#isApplyOverdue && this.isCrowded;
    if (appliesFirst) {
      this.budget.prefer(this);
      this.#apply(now, maxSettled);
    }
    this.#collect(now);
    this.outbox.flush();
    this.pipeline.flush();
    const wasAdmitted = this.#apply(now, maxSettled);
    if (!this.budget.isCoolingDown) {
      this.#isApplyOverdue = !appliesFirst && !wasAdmitted;
    }
    this.budget.endTurn();
  }

  /**
   * Shrinks caches that exceed the host's limits. It runs at the start of a
   * turn, when feed readers have already seen the previous turn's events.
   */
  #reclaim(): void {
    this.#isOverLimit = false;
    for (const limit of Object.values(this.limits)) limit.reclaim();
  }

  #requestTick(lateMs: number): void {
    this.metrics?.ticked(lateMs);
    this.pipeline.ticked(lateMs);
    this.#latePeers.tick(lateMs < this.tickMs);
    this.#tickDue = true;
    this.#requestTurn();
  }

  #deliver(now: number): void {
    if (this.#inbox.length === 0) return;
    const frames = this.#inbox;
    this.#inbox = [];
    for (const { sender, envelopes } of frames) {
      for (const envelope of envelopes) {
        if (!isForMember(envelope)) {
          this.requests.receive(sender.address, envelope);
          continue;
        }
        const member = this.#members.get(envelope.group);
        if (member === undefined) {
          const { group, message } = envelope;
          this.ignored(sender, group, message.from, "unknownGroup");
        } else this.#receive(member, sender, envelope, now);
      }
    }
  }

  #receive(
    member: Participant,
    sender: Sender,
    envelope: Envelope<Message>,
    now: number,
  ): void {
    try {
      const ignored = member.receive(sender, envelope, now);
      if (ignored !== null) {
        this.ignored(sender, member.group, envelope.message.from, ignored);
      } else this.#mark(member);
    } catch (error) {
      member.fail(error);
    }
  }

  /**
   * Runs after the delivery of messages, so that a late tick does not mistake
   * unread messages for silence (H116).
   */
  #tick(now: number): void {
    if (this.#tickDue && this.#unticked.length === 0) this.#beginTick(now);
    if (this.#unticked.length === 0) return;
    // Schedule from now, because the last slice was ticked late (H95).
    this.#nextTickAt = Math.max(this.#nextTickAt, now + this.tickMs);
    this.clocksAgree();
    this.writeShedder.sample(now);
    this.readShedder.sample(now);
    const isOverdue = now - this.#tickBeganAt >= MAX_TICK_SPAN * this.tickMs;
    const count = isOverdue
      ? Infinity
      : Math.ceil(this.#awake.size / MAX_TICK_SLICES);
    const slice = this.#unticked.splice(0, Math.max(MIN_TICK_SLICE, count));
    for (const member of slice) {
      if (!this.#awake.has(member)) continue;
      this.#guard(member, () => member.tick(now));
      this.#mark(member);
    }
    if (this.#unticked.length === 0) {
      this.budget.ticked(this.#tickBeganAt, this.isCrowded);
    }
    if (this.#unticked.length > 0 || this.#tickDue) this.#requestTurn();
  }

  #beginTick(now: number): void {
    this.#tickDue = false;
    // Allow at most two back-to-back ticks after a process pause. More could
    // let a follower vote before the leader's lease has expired (H95).
    if (now < this.#nextTickAt - this.tickMs) return;
    this.#nextTickAt = Math.max(this.#nextTickAt, now) + this.tickMs;
    this.#tickBeganAt = now;
    this.#unticked = [...this.#awake];
  }

  /** Wakes a member. The current or the next turn then calls its `collect`. */
  #mark(member: Participant): void {
    if (this.#members.get(member.group) !== member) return;
    if (this.#awake.size === 0) this.#ticker.start();
    this.#awake.add(member);
    if (member.marked) return;
    member.marked = true;
    this.#marked.push(member);
  }

  #stopTicking(member: Participant): void {
    this.#awake.delete(member);
    // Without an awake member, no tick would wake the next batch.
    if (this.#awake.size === 0) this.#latePeers.tick(true);
    if (this.#awake.size === 0) this.#ticker.stop();
  }

  #trackAbsentMembers(member: Participant): void {
    if (member.absent.length > 0) {
      this.#withAbsentMembers.add(member);
      this.#absenceTicker.start();
    } else this.#withAbsentMembers.delete(member);
  }

  /**
   * Wakes one quiesced group, round-robin, to probe its absent members. One is
   * enough for a lost host, because its reconnection notifies all groups
   * (H107).
   *
   * Also wakes groups with absent members on connected hosts. Such a member may
   * have started after its host connected, and a new member or a learner has to
   * wait for the leader to contact it.
   */
  #probeAbsentMembers(): void {
    const groups = [...this.#withAbsentMembers].filter((group) =>
      group.absent.length > 0
    );
    if (groups.length === 0) this.#absenceTicker.stop();
    const reachable = groups.filter(({ absent, peers }) =>
      absent.some((id) => this.connections.isConnected(peers.addressOf(id)))
    ).slice(0, MAX_WOKEN);
    for (const member of new Set([...groups.slice(0, 1), ...reachable])) {
      // `#trackAbsentMembers` may add the group again, at the end.
      this.#withAbsentMembers.delete(member);
      member.checkAbsentMembers();
    }
  }

  #collect(now: number): void {
    const members = this.#marked;
    this.#marked = [];
    for (const member of members) {
      member.marked = false;
      this.#options.onWork?.(member.group);
      if (member.isStopped) continue;
      try {
        member.collect(now);
        if (member.isStopped) continue;
        this.#queueApply(member);
        this.#trackAbsentMembers(member);
        if (member.isQuiesced) this.#stopTicking(member);
      } catch (error) {
        member.fail(error);
      }
    }
  }

  /**
   * Applies slices round-robin, until the turn's budget is spent or enough calls
   * are settled (H110).
   *
   * @returns False if the budget has refused even the first slice.
   */
  #apply(now: number, maxSettled: number): boolean {
    if (this.#applying.length === 0) return true;
    let next = 0;
    this.settledCount = 0;
    while (next < this.#applying.length && this.budget.admit(this)) {
      const member = this.#applying[next++];
      if (member === undefined) break;
      member.applying = false;
      this.#options.onWork?.(member.group);
      if (member.isStopped) continue;
      this.#guard(member, () => member.applySlice(now));
      this.#queueApply(member);
      if (this.settledCount >= maxSettled) break;
    }
    this.#applying = this.#applying.slice(next);
    if (this.#applying.length > 0) this.#requestTurn();
    return next > 0;
  }

  #queueApply(member: Participant): void {
    if (member.applying || !member.hasApplies || member.isStopped) return;
    member.applying = true;
    this.#applying.push(member);
  }

  #guard(member: Participant, work: () => void): void {
    try {
      work();
    } catch (error) {
      member.fail(error);
    }
  }

  #undelivered(envelopes: readonly Envelope[]): void {
    for (const { group, message } of envelopes) {
      const member = this.#members.get(group);
      if (member === undefined || message.type === "host") continue;
      this.#guard(member, () => member.undelivered(message));
      this.wake(member);
    }
  }

  /** Stops all members and connections, because the storage has failed. */
  storageFailed(cause: unknown): void {
    const failure = isRaftError(cause)
      ? cause
      : new RaftError("storageFailed", "Cannot write to the storage", {
        cause,
      });
    this.storageFailure = failure;
    for (const member of [...this.#members.values()]) member.fail(failure);
    // Disconnect, or peers in quiesced groups would not notice the failure.
    void this.#options.transport.close().catch(() => {});
  }
}
