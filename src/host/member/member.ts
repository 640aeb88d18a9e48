/**
 * One running member of one group. It passes the output of its core to the
 * storage, to other hosts and to the state machine.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { ProposeAnswer, Ready } from "../../core/ready.ts";
import type {
  Entry,
  GroupId,
  MemberId,
  SnapshotMeta,
} from "../../core/types.ts";
import type { ProposalOutcome, RaftError } from "../../contracts/errors.ts";
import type { ApplyOutcome, MachineRunner } from "../../rsm/machine_runner.ts";
import type {
  GroupEvent,
  GroupStatus,
  IgnoredReason,
  StopReason,
} from "../../contracts/status.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
} from "../../contracts/transport.ts";
import { Memberships } from "../calls/memberships.ts";
import { Proposals } from "../calls/proposals.ts";
import { Reads } from "../calls/reads.ts";
import { Transfers } from "../calls/transfers.ts";
import { requestNumberBase } from "../../util/random.ts";
import type { Sender } from "../engine/connections.ts";
import { Applier, Durability, Loads } from "../engine/io.ts";
import { Tasks } from "../../util/tasks.ts";
import type { HostEngine, Participant } from "../engine/turns.ts";
import type { GroupSettings } from "../options.ts";
import {
  type Restored,
  type SnapshotKind,
  Snapshots,
} from "../snapshots/snapshots.ts";
import { CommitNotices } from "./commit_notices.ts";
import { DiskBinder } from "./disk_binder.ts";
import { Announcer } from "./events.ts";
import type { MemberLocations } from "./locations.ts";
import { MachineWatch } from "./machine_watch.ts";
import { Peers } from "./peers.ts";
import {
  foreignGroupReason,
  OrderlyStop,
  removalReason,
  stopError,
  stopReasonOf,
  windUp,
} from "./shutdown.ts";
import { StateChecks } from "./state_checks.ts";
import { describeMember, Freshness } from "./status.ts";
import type { ReceivedRequests } from "./received_requests.ts";
import { Timeouts } from "./timeouts.ts";
import type { VerdictRecord } from "./verdict.ts";

/** Largest number of Readys per turn. Further Readys wait for the next turn. */
const MAX_READYS_PER_TURN = 8;

/** Dependencies of {@linkcode Member}. */
export interface MemberOptions<C, R, Q, A> {
  readonly engine: HostEngine;
  readonly settings: GroupSettings;
  readonly core: RawNode;
  readonly runner: MachineRunner<C, R, Q, A>;
  readonly restored: Restored;
  /** Addresses of all members, including this one. */
  readonly memberLocations: MemberLocations;
  readonly receivedRequests: ReceivedRequests;
  readonly verdict: VerdictRecord;
}

/**
 * A member. Its core changes only within a turn of the host. Code that runs
 * between two turns calls {@linkcode Member.inTurn} to access the core.
 */
export class Member<C, R, Q, A> implements Participant {
  readonly group: GroupId;
  readonly id: MemberId;
  readonly core: RawNode;
  readonly runner: MachineRunner<C, R, Q, A>;
  readonly peers: Peers;
  readonly proposals: Proposals<R>;
  readonly reads: Reads<Q, A>;
  readonly transfers: Transfers;
  readonly memberships: Memberships;
  readonly snapshots: Snapshots;
  readonly checks: StateChecks<R>;
  readonly machineWatch: MachineWatch;
  /**
   * Resolves when the member has stopped, its background work is done, all
   * its writes are durable and its machine is closed. A call of the machine that
   * hangs may still be pending.
   */
  readonly ended: Promise<void>;
  marked = false;
  applying = false;
  readonly #engine: HostEngine;
  readonly #freshness: Freshness;
  readonly #announcer: Announcer;
  readonly #applier: Applier<R>;
  readonly #timeouts: Timeouts<C, R>;
  readonly #notices: CommitNotices;
  readonly #durability: Durability;
  readonly #binder: DiskBinder;
  readonly #loads: Loads;
  /** When each member last sent a message from a wrong data directory. */
  readonly #replacedAt = new Map<MemberId, number>();
  /** Shortest election timeout in milliseconds. */
  readonly #electionMs: number;
  /** Background work of this member. */
  readonly #tasks: Tasks = new Tasks((error) =>
    this.inTurn(() => this.fail(error))
  );
  /** Functions to run in the host's next turn. */
  #work: (() => void)[] = [];
  /** Set by the first call of `stop`. After that, new calls are rejected. */
  #stopping: Promise<void> | null = null;
  #orderlyStop: OrderlyStop | null = null;
  /** The work after the stop. Rejects if the machine cannot be closed. */
  #windingUp: Promise<void> | undefined;
  /** Resolves `ended`. */
  #end: () => void = () => {};

  constructor(options: MemberOptions<C, R, Q, A>) {
    const { core, engine, runner, settings } = options;
    const { group, id: node, timeoutMs } = settings;
    const { clock, pipeline, storage } = engine;
    this.group = group;
    this.id = node;
    this.core = core;
    this.runner = runner;
    this.#engine = engine;
    this.ended = new Promise((resolve) => this.#end = resolve);
    this.#electionMs = settings.core.electionTicks * engine.tickMs;
    const { memberLocations, receivedRequests } = options;
    const peers = this.peers = new Peers(
      core,
      memberLocations,
      receivedRequests,
    );
    const firstStamp = requestNumberBase(clock) + 1;
    this.#freshness = new Freshness({ now: clock.now(), firstStamp });
    this.#announcer = new Announcer(core);
    this.proposals = this.#newProposals(settings);
    this.reads = this.#newReads(settings);
    const common = { clock, core, group, node, peers, pipeline, timeoutMs };
    // All parts share one object, because a host can have thousands of groups.
    const shared = {
      ...common,
      // After a repair, the log can end before the stored configuration.
      confIndex: Math.min(memberLocations.index, core.lastIndex),
      electionMs: this.#electionMs,
      settings,
      verdict: options.verdict,
      priority: settings.core.priority,
      proposals: this.proposals,
      runner,
      storage,
      tasks: this.#tasks,
      addressOf: (id: MemberId) => peers.addressOf(id),
      engine,
      inTurn: (work: () => void) => this.inTurn(work),
      isAlive: (id: MemberId) => this.isAlive(id),
      newRequestId: () => this.proposals.newRequestId(),
      onApplied: this.#applied.bind(this),
      onFailure: (error: unknown) => this.fail(error),
      onForeignGroup: (from: MemberId, sender: Sender) =>
        this.#finish(foreignGroupReason(group, from, sender)),
      onWrong: () => this.#rejectCalls(),
      send: (message: Message) => this.#send(message),
      wake: () => this.wake(),
    };
    this.#durability = new Durability(shared);
    this.#notices = new CommitNotices(shared);
    this.#applier = new Applier(shared);
    this.machineWatch = new MachineWatch(options, this.#applier);
    this.#loads = new Loads(shared);
    this.transfers = new Transfers(shared);
    this.memberships = new Memberships(shared);
    this.#binder = new DiskBinder(shared);
    this.#timeouts = new Timeouts(shared);
    this.checks = runner.checks = new StateChecks(shared);
    this.snapshots = new Snapshots({
      ...shared,
      applier: this.#applier,
      lane: engine.bulk,
      settings: settings.snapshots,
      restored: options.restored,
      successor: (except) => this.transfers.successor(except),
      onSnapshot: (meta, kind) => this.#snapshotStored(meta, kind),
      onProgress: (progress) => this.#announcer.events.emit(progress),
      onProblem: (index, error) => this.#announcer.snapshotFailed(index, error),
    });
  }

  /** True after the member has stopped. */
  get isStopped(): boolean {
    return this.#announcer.stopped !== null;
  }

  get isBusy(): boolean {
    return this.runner.pending !== undefined;
  }

  /**
   * `stopping` after `stop` was called. Also `stopping` while a member with a
   * wrong state searches for the first key that differs.
   */
  get phase(): "running" | "stopping" | "stopped" {
    if (this.isStopped) return "stopped";
    const isRunning = this.#stopping === null && !this.checks.isWrong;
    return isRunning ? "running" : "stopping";
  }

  /** Number of unsettled promises of callers. */
  get pendingCount(): number {
    return this.proposals.pendingCount + this.reads.pendingCount +
      this.transfers.pendingCount + this.snapshots.taker.pendingCount +
      this.memberships.pendingCount;
  }

  get isQuiesced(): boolean {
    if (this.isStopped) return true;
    return this.core.quiesced && this.pendingCount === 0 &&
      this.#stopping === null && !this.machineWatch.isWatching;
  }

  get absent(): readonly MemberId[] {
    return this.isStopped ? [] : this.core.absent;
  }

  get hasApplies(): boolean {
    if (this.isStopped) return false;
    return this.#applier.hasWork || this.#canServe;
  }

  /** While the machine works, reads wait here, so that they can expire. */
  get #canServe(): boolean {
    return !this.isBusy && this.reads.nextIndex <= this.runner.appliedIndex;
  }

  // Used by `LocalGroup`.

  /** Runs `work` in the next turn, unless the member stops first. */
  inTurn(work: () => void): void {
    if (this.isStopped) return;
    this.#work.push(work);
    this.wake();
  }

  /** Requests a turn. */
  wake(): void {
    this.#engine.wake(this);
  }

  /** Answers reads whose read index is applied. */
  serve(): void {
    if (this.isBusy) return;
    this.reads.serve(
      this.runner.appliedIndex,
      (query) => this.runner.query(query),
    );
  }

  /** Returns the error for calls after `stop` or after a failure. */
  stopError(outcome?: ProposalOutcome): RaftError {
    return stopError(this, this.#announcer.stopped, outcome);
  }

  /** Returns the current status of the member. */
  status(): GroupStatus {
    // The clock may have stood still while the host was suspended. Check this
    // first. Otherwise, the state would seem more recent than it is.
    this.#engine.clocksAgree();
    const now = this.#engine.clock.now();
    const { appliedIndex } = this.runner;
    this.#freshness.applied(appliedIndex);
    this.#freshness.led(this.core, appliedIndex, now);
    return describeMember({
      electionMs: this.#electionMs,
      engine: this.#engine,
      freshness: this.#freshness,
      member: this,
      now,
      replacedAt: this.#replacedAt,
      stopped: this.#announcer.stopped,
    });
  }

  /** Returns true if this member has recently heard from another one. */
  isAlive(id: MemberId): boolean {
    return this.peers.isAlive(id, this.#engine.clock.now(), this.#electionMs);
  }

  /** Returns an iterable of all events from now on. */
  events(signal: AbortSignal | undefined): AsyncIterable<GroupEvent> {
    return this.#announcer.events.iterable(signal);
  }

  /**
   * Stops the member. Before that, waits for pending proposals and transfers the
   * leadership, but only for a limited time.
   */
  stop(): Promise<void> {
    this.#stopping ??= this.#stopOrderly();
    return this.#stopping;
  }

  /**
   * Waits until the machine of this stopped member is closed. Resolves at once if
   * the machine has no method `close`.
   *
   * @throws {RaftError} `machineFailed` if `close` has failed.
   */
  async machineClosed(): Promise<void> {
    if (this.runner.mustClose) await this.#windingUp;
  }

  // Methods that `HostEngine` calls. `Participant` explains them.

  receive(
    sender: Sender,
    envelope: Envelope,
    now: number,
  ): IgnoredReason | null {
    const { core } = this;
    const { message } = envelope;
    const ignored = this.#binder.admit(sender, envelope, now);
    if (ignored === "replacedDisk") this.#replacedAt.set(message.from, now);
    if (ignored !== null) return ignored;
    if (message.type === "removed" && message.reason === "otherGroup") {
      this.memberships.strange(message.from);
    }
    // Snapshots must arrive on the snapshot channel, which carries the data.
    if (message.type === "installSnapshot") return "unsupported";
    core.step(message, this.#freshness.stamp(now));
    if (message.type === "appendEntriesResponse" && message.reject) {
      this.#binder.denied(message.from);
    }
    this.#notices.stepped(message, core.lastIndex);
    if (message.from === core.leader && message.term === core.term) {
      this.#freshness.heard(message, this.runner.appliedIndex, now);
    }
    return null;
  }

  receiveSnapshot(sender: Sender, transfer: SnapshotTransfer): Promise<void> {
    const received = this.snapshots.receive(transfer, (message) => {
      const now = this.#engine.clock.now();
      const { origin } = message.snapshot.conf;
      const envelope = { group: this.group, origin, message };
      const ignored = this.peers.admit(sender, envelope, now);
      if (ignored !== null) {
        this.#engine.ignored(sender, this.group, message.from, ignored);
      }
      return ignored;
    });
    // The transport handles a failure, so ignore it here.
    this.#tasks.start(received, () => {});
    return received;
  }

  tick(now: number): void {
    this.machineWatch.tick();
    this.core.tick(now, this.machineWatch.isStalled);
    this.#freshness.led(this.core, this.runner.appliedIndex, now);
    this.proposals.unblock();
    this.proposals.expire(now);
    this.reads.tick(now);
    this.transfers.tick(now);
    this.memberships.tick(now);
    this.#binder.tick();
    this.#durability.tick();
    this.#timeouts.tick(now);
    this.snapshots.tick(now);
    this.#orderlyStop?.check(now);
  }

  checkAbsentMembers(): void {
    this.inTurn(() => this.core.wake());
  }

  collect(now: number): void {
    if (this.isStopped) return;
    const { core, proposals, reads } = this;
    this.#durability.release();
    const work = this.#work;
    if (work.length > 0) this.#work = [];
    for (const doIt of work) if (!this.isStopped) doIt();
    if (this.isStopped) return;
    this.#noticeChanges();
    for (const answer of core.takeAnswers()) this.#answered(answer);
    proposals.report();
    if (proposals.canFlush) proposals.flush();
    if (reads.canFlush) reads.flush(now);
    for (let count = 0; count < MAX_READYS_PER_TURN; count++) {
      if (!core.hasReady()) break;
      this.#carryOut(core.ready());
    }
    this.#noticeChanges();
    if (!this.#announcer.isReady && this.status().ready) {
      this.#announcer.caughtUp();
    }
    this.#orderlyStop?.check(now);
    if (core.removal !== null) {
      return this.#finish(removalReason(this.group, core.removal));
    }
    if (core.hasReady() || proposals.canFlush || reads.canFlush) this.wake();
  }

  applySlice(now: number): void {
    if (this.isStopped) return;
    // The machine answers no queries while an asynchronous apply is running.
    if (this.#canServe) this.serve();
    this.#applier.step(this.proposals.pendingCount > 0);
    if (this.#canServe) this.serve();
    this.#orderlyStop?.check(now);
    const mayContinue = this.core.hasReady() || this.proposals.canFlush;
    if (mayContinue || !this.#announcer.isReady) this.wake();
  }

  undelivered(message: Message): void {
    if (this.isStopped) return;
    this.core.reportUnsent(message);
    if (message.type === "propose" && message.from === this.id) {
      const outcome = { type: "dropped", reason: "noLeader" } as const;
      this.#answered({ requestId: message.requestId, outcome });
    }
  }

  peerState(address: string, state: PeerState): void {
    const id = this.peers.idAt(address);
    if (id === undefined || this.isStopped) return;
    const reason = state.type === "connected" ? null : state.reason;
    const event = { type: "peer", id, state: state.type, reason } as const;
    this.#announcer.events.emit(event);
    if (state.type === "connected") {
      if (this.core.absent.includes(id)) this.checkAbsentMembers();
      return;
    }
    this.peers.unreachable(id);
    this.inTurn(() => {
      this.core.reportUnreachable(id);
      const hasEnded = state.type === "unreachable" && state.refused;
      if (hasEnded) this.core.suspectLeader(id);
      this.proposals.peerLost(id, this.#engine.clock.now(), hasEnded);
    });
  }

  clockJumped(): void {
    // Do not wait for the next turn: reads could use the lease until then.
    this.core.dropLease();
    this.#freshness.clockJumped(this.#engine.clock.now());
  }

  fail(error: unknown): void {
    if (!this.isStopped) this.#finish(stopReasonOf(error));
  }

  // Steps of a turn.

  /** Handles the leader's answer to a proposal that this member forwarded. */
  #answered(answer: ProposeAnswer): void {
    this.proposals.answered(answer);
    this.memberships.answered(answer);
  }

  #carryOut(ready: Ready): void {
    for (const message of ready.messages) {
      if (!this.#notices.hold(message)) this.#send(message);
    }
    if (ready.snapshot === undefined) this.#durability.take(ready);
    else this.#install(ready, ready.snapshot);
    this.snapshots.written(ready.entries);
    this.#applier.push(ready.committedEntries);
    for (const state of ready.readStates) this.reads.confirm(state);
    for (const load of ready.loads) this.#loads.start(load);
  }

  /** Installs a snapshot in place of the log, then restores the machine. */
  #install(ready: Ready, meta: SnapshotMeta): void {
    this.peers.update(meta.conf, meta.index);
    const idle = this.snapshots.install(meta);
    this.#durability.take(ready, () => this.snapshots.restore(meta, idle));
  }

  #snapshotStored(meta: SnapshotMeta, kind: SnapshotKind): void {
    const { conf, index, term } = meta;
    if (kind === "installed") {
      this.core.applied(index);
      this.proposals.installed({ term, index });
      this.memberships.installed(meta);
      this.#announcer.restored(conf, index);
      this.checks.restored();
      this.inTurn(() => this.#timeouts.check());
    }
    this.#announcer.events.emit({ type: "snapshot", index, term, kind });
  }

  #send(message: Message): void {
    if (message.type === "installSnapshot") {
      this.snapshots.send(message);
      return;
    }
    const origin = this.peers.originFor(message);
    for (const address of this.peers.addressesFor(message)) {
      this.#engine.outbox.add(address, { group: this.group, origin, message });
    }
  }

  /** Announces a new role or leader, and settles affected calls. */
  #noticeChanges(): void {
    if (!this.#announcer.look()) return;
    this.#engine.connections.prepare(this.peers.addresses);
    this.proposals.unblock();
    this.reads.leaderChanged();
    this.transfers.leaderChanged();
    this.memberships.leaderChanged();
    this.snapshots.leaderChanged();
    this.checks.look();
    this.#timeouts.check();
  }

  #applied(
    entries: readonly Entry[],
    outcomes: readonly ApplyOutcome<R>[],
  ): void {
    const last = entries.at(-1);
    if (last === undefined || this.isStopped) return;
    if (last.index <= this.core.appliedIndex) {
      // A snapshot replaced the log and the configuration while the machine
      // applied these entries.
      this.proposals.applied(entries, outcomes);
      return;
    }
    for (const entry of entries) {
      if (entry.type !== "confChange") continue;
      const conf = this.core.applyConfChange(entry.change, entry.index);
      this.peers.update(conf, entry.index);
      this.#engine.connections.prepare(this.peers.addresses);
      this.#durability.storeConf({ index: entry.index, conf });
      this.#announcer.membership(conf, entry.index);
      this.memberships.applied(entry, conf);
    }
    this.core.applied(last.index);
    this.proposals.applied(entries, outcomes);
    this.snapshots.taker.applied(entries);
    this.#announcer.applied(last);
    this.#timeouts.check();
    this.checks.look();
  }

  // Stopping.

  async #stopOrderly(): Promise<void> {
    if (!this.isStopped) {
      this.#announcer.events.emit({ type: "stopping" });
      const { proposals, transfers } = this;
      const parts = { clock: this.#engine.clock, proposals, transfers };
      const electionMs = this.#electionMs;
      this.#orderlyStop = new OrderlyStop({ ...parts, electionMs });
      await this.#orderlyStop.prepare();
    }
    if (!this.isStopped) {
      this.#durability.flush();
      this.#engine.pipeline.flush();
      this.#finish({ code: "stopped", message: "The member was stopped" });
    }
    await this.#engine.pipeline.barrier();
    await this.machineClosed();
  }

  #rejectCalls(): void {
    const error = (outcome?: ProposalOutcome) => this.stopError(outcome);
    this.proposals.stop(error);
    this.reads.stop(error);
    this.transfers.stop(error);
    this.memberships.stop(error);
  }

  #finish(reason: StopReason): void {
    this.#announcer.stop(reason);
    this.#notices.stop();
    this.#timeouts.stop();
    this.checks.stop();
    this.#rejectCalls();
    this.snapshots.stop(() => this.stopError());
    this.#work = [];
    this.#orderlyStop?.end();
    const { clock, pipeline, tasks } = this.#engine;
    const own = { runner: this.runner, tasks: this.#tasks };
    this.#windingUp = windUp({ clock, pipeline, ...own });
    // `stop` reports a failure.
    tasks.start(this.#windingUp.then(this.#end), this.#end);
    this.#engine.stopped(this, reason);
  }

  // Used by the constructor.

  #newProposals(settings: GroupSettings): Proposals<R> {
    const { connections, metrics, pipeline } = this.#engine;
    const { core, ...limits } = settings;
    return new Proposals<R>({
      ...limits,
      describeLost: () => connections.describeLost(this.group),
      describeMachineWait: () => this.machineWatch.describe(),
      core: this.core,
      firstRequestId: requestNumberBase(this.#engine.clock),
      maxEntryBytes: core.maxEntryBytes,
      metrics,
      pipeline,
    });
  }

  #newReads(settings: GroupSettings): Reads<Q, A> {
    const { clock, connections, metrics, ownership } = this.#engine;
    return new Reads<Q, A>({
      clock,
      describeLost: () => connections.describeLost(this.group),
      describeMachineWait: () => this.machineWatch.describe(),
      core: this.core,
      firstContext: requestNumberBase(clock),
      holdsLease: () =>
        this.#engine.clocksAgree() && clock.now() < this.core.leaseUntil,
      maxPendingCount: settings.core.maxPendingReads,
      metrics,
      ownership,
      retryMs: this.#electionMs / 2,
      wake: () => this.wake(),
    });
  }
}
