/**
 * A simulated server whose process runs the production host.
 *
 * @module
 */
import { isRaftError, messageOf } from "../../contracts/errors.ts";
import { RawNode } from "../../core/raw_node.ts";
import type { GroupId, LogIndex, MemberId } from "../../core/types.ts";
import { LocalGroup } from "../../host/local_group.ts";
import type { FailedCheck } from "../../host/health/divergence.ts";
import { MACHINE_LIMIT_MS } from "../../host/member/shutdown.ts";
import type { GroupOptions } from "../../host/options.ts";
import { LocalHost } from "../../host/local_host.ts";
import type { RaftHost } from "../../host/raft_host.ts";
import { parseHostOptions } from "../../host/settings.ts";
import { MachineRunner } from "../../rsm/machine_runner.ts";
import type { SimRandom } from "../base/prng.ts";
import { Violation } from "../base/violation.ts";
import { expectSettled } from "../checks/call_deadlines.ts";
import type { TrackedQuery } from "../checks/copied_queries.ts";
import type { GroupHandle } from "../checks/member_view.ts";
import type { SimIdleLinks } from "../platform/idle_links.ts";
import { SimClock, SimProcess } from "../platform/process.ts";
import { addressOf } from "../platform/wiring.ts";
import type { RunContext } from "./context.ts";
import { SimDisk } from "./disk.ts";
import { machineError, WatchedMachine } from "./machine.ts";
import type { SimMember } from "./member.ts";

export type SimMemberOptions = GroupOptions<
  unknown,
  unknown,
  TrackedQuery,
  unknown
>;

/** See `HostSeams.onUnmarkedWork`. */
export function unmarkedWork(
  host: number,
  group: GroupId,
  work: string,
): Violation {
  const member = `the member of group ${group} on host ${host}`;
  return new Violation("progress", `${member} has ${work}, but no mark`);
}

/** The limits of a host that the option `sharedBytes` replaces. */
export const SHARED_LIMITS = [
  "feeds",
  "loads",
  "logs",
  "results",
  "sessions",
  "tails",
  "unwritten",
] as const;

/** All hosts of a run, and the supervisor that restarts them. */
export interface Cluster extends RunContext {
  readonly hosts: readonly SimHost[];
  readonly links: SimIdleLinks;
  /** False while checks need the in-memory state of all members. */
  readonly mayHibernate: boolean;
  /** Returns the host with this id. Creates it if necessary. */
  ensureHost(id: MemberId): SimHost;
  /** Kills the process of a host and breaks the connections of its clients. */
  crash(host: SimHost): void;
  /** Called before a host starts a process. */
  hostStarts(host: SimHost): void;
  /**
   * Called when the disk of a host has failed. Stops the process and restarts
   * it later (H44).
   */
  hostFailed(host: SimHost): void;
  /**
   * Moves hosts to the addresses in their groups' configurations, as operators
   * do (H88).
   */
  followAddresses(): void;
  /** Returns the program that runs this member. */
  groupOf(member: SimMember): MemberProgram;
}

/** The application code that starts and supervises a member. */
export interface MemberProgram {
  /** Set by a test that has injected divergence. Otherwise it fails the run. */
  readonly divergenceHandler: DivergenceHandler | undefined;
  /** The options that the program starts this member with. */
  prepareStart(member: SimMember): SimMemberOptions;
  started(member: SimMember, handle: GroupHandle): void;
  /** Called just before a graceful shutdown, in the same turn. */
  stopping(member: SimMember): void;
  /** Called when a member has stopped permanently. */
  retire(member: SimMember, reason: "removed" | "replacedDisk"): void;
}

/** The operator of members whose state has diverged. */
export interface DivergenceHandler {
  /** Called when the host has refused to start such a member. */
  refused(member: SimMember, index: LogIndex): void;
  /** Called when such a member has stopped. */
  stopped(member: SimMember, check: FailedCheck): void;
}

/** Number of election timeouts that a graceful shutdown may take. */
const STOP_TIMEOUTS = 4;
/** Extra time that a stop may take for pending writes and machine calls. */
const STOP_WORK_MS = 2_000;

/** A host. It outlives its processes. */
export class SimHost {
  readonly id: MemberId;
  readonly clock: SimClock;
  readonly disk: SimDisk;
  readonly members: Map<GroupId, SimMember> = new Map();
  /**
   * Incremented whenever a process starts or ends, so it is odd while one runs.
   */
  generation = 0;
  /** The current process, or the last one if the host is down. */
  process: SimProcess;
  /** Address at which other hosts reach this one. */
  address: string;
  /**
   * Whether the host stays down because its disk is damaged permanently (H62).
   */
  isPermanentlyDown = false;
  /** The addresses that the latest process considers unreachable. */
  lostPeers: ReadonlySet<string> = new Set();
  /** The largest command that the latest process's transport can send. */
  maxCommandBytes = Infinity;
  readonly #world: Cluster;
  readonly #random: SimRandom;
  /** Members that the current process has started. */
  readonly #started = new Set<SimMember>();
  /** Members whose data the current process is deleting. */
  readonly #destroying = new Set<SimMember>();
  /** Whether the running process was started with the option `moved`. */
  #isMoved = false;
  /** Whether the host ever moved to another address. */
  isElsewhere = false;
  /** Address that the current or last process listens at. */
  #listensAt = "";
  /** `undefined` until the process has started the production host. */
  #raft: RaftHost | undefined;
  /** Time at which the process last started or resumed. */
  #ranSince = 0;

  constructor(id: MemberId, world: Cluster, random: SimRandom) {
    this.id = id;
    this.address = addressOf(id);
    this.#world = world;
    this.#random = random;
    const { clock, disk, host } = world.options;
    this.clock = new SimClock(clock.rates[id - 1] ?? 1);
    this.disk = new SimDisk({
      host: id,
      time: world.time,
      options: disk,
      random: random.fork("disk"),
      marks: world.marks,
      tailBytes: host.restoreTailBytes,
      isCalm: () => world.isCalm,
      newContent: host.realParts ? world.parts.newDiskContent : undefined,
    });
    this.process = this.#newProcess();
    this.process.kill();
  }

  get isUp(): boolean {
    return !this.process.isOver;
  }

  get isRunning(): boolean {
    return this.isUp && !this.process.isStopped;
  }

  get ranMs(): number {
    return this.isRunning ? this.#world.time.now - this.#ranSince : 0;
  }

  /** Whether the host is permanently down or has unreadable data. */
  get isDamaged(): boolean {
    return this.isPermanentlyDown || this.disk.isDamaged;
  }

  /** True if the host has moved at least once and stores data of a group. */
  get hasMoved(): boolean {
    return this.isElsewhere &&
      [...this.members.values()].some(({ disk }) => disk.hasData);
  }

  start(): void {
    if (this.isUp || this.isPermanentlyDown) return;
    this.#world.hostStarts(this);
    this.generation++;
    const process = this.#newProcess();
    this.process = process;
    this.#ranSince = this.#world.time.now;
    this.#run(process).catch((error) => {
      if (!process.isOver) this.#failed(error);
    });
  }

  /** Starts a member that was added while the process runs. */
  startMember(member: SimMember): void {
    const { process } = this;
    const raft = this.#raft;
    if (raft === undefined) return this.start();
    this.#startMember(member, raft, process).catch((error) => {
      if (!process.isOver) this.#failed(error);
    });
  }

  /** Kills the process. The disk loses what was not flushed. */
  crash(): void {
    const { links, marks } = this.#world;
    if (!this.isUp) return links.release(this.id);
    if (links.isUnconnected(this.id)) marks.hit("crashBehindClosedLink");
    let leads = false;
    for (const { core, handle } of this.members.values()) {
      leads ||= core?.role === "leader";
      if (core?.role === "leader") marks.hit("leaderCrashed");
      if ((handle?.pendingCount ?? 0) > 0) marks.hit("crashedWithCalls");
    }
    const hasLostEntries = this.#end();
    marks.hit("crashed");
    // A leader replicates entries before flushing them, so followers may have
    // received the lost entries.
    if (leads && hasLostEntries) marks.hit("crashAfterSendBeforeFlush");
  }

  pause(): void {
    if (!this.isRunning) return;
    this.process.stop();
    this.#markPause("paused");
  }

  /** Suspends the whole server. Its monotonic clock stops as well (H117). */
  suspend(): void {
    if (!this.isRunning) return;
    this.process.stop();
    this.clock.suspend(this.#world.time.now);
    this.#markPause("suspended");
  }

  resume(): void {
    this.clock.wake(this.#world.time.now);
    if (!this.isUp || !this.process.isStopped) return;
    this.#ranSince = this.#world.time.now;
    if (this.process.resume()) this.#world.marks.hit("frozenQueueFlushed");
  }

  /** Stops the host gracefully. Resolves when its process has ended. */
  async stop(): Promise<void> {
    const raft = this.#raft;
    if (raft === undefined || !this.isRunning) return;
    for (const member of this.members.values()) {
      this.#world.groupOf(member).stopping(member);
    }
    const pending = [...this.members.values()]
      .some(({ handle }) => (handle?.pendingCount ?? 0) > 0);
    await this.#stopInTime(() => raft.stop());
    const { marks } = this.#world;
    marks.hit("hostStopped");
    if (pending) marks.hit("stoppedWithCalls");
    this.#end();
  }

  /** Stops one member gracefully and starts it again with a new machine. */
  async restartMember(member: SimMember): Promise<void> {
    const raft = this.#raft;
    const { handle } = member;
    if (raft === undefined || handle === undefined || !this.isRunning) return;
    // The host refuses to start a member whose old machine is still busy.
    member.machine?.preventHangs();
    this.#world.groupOf(member).stopping(member);
    await this.#stopInTime(() => handle.stop());
    if (member.isRetired || member.handle !== handle) return;
    member.end();
    this.#started.delete(member);
    this.#world.marks.hit("groupRestarted");
    this.startMember(member);
  }

  /**
   * Deletes the data of a member that has stopped permanently. The host must
   * never start the member again, not even after a restart.
   */
  async destroyMember(member: SimMember): Promise<void> {
    const raft = this.#raft;
    const isBusy = this.#destroying.has(member);
    if (raft === undefined || !this.isRunning || isBusy) return;
    if (!member.disk.hasData && !member.isDestroyed) return;
    this.#destroying.add(member);
    const { process } = this;
    const { group, id: id } = member;
    const { marks, workload } = this.#world;
    if (member.disk.hasData) {
      member.isDestroyed = true;
      const { disk: { durable }, loss } = member;
      loss.heldThrough = Math.max(loss.heldThrough, durable.lastIndex);
      await process.run(() => raft.destroyGroup(group));
      marks.hit("memberDestroyed");
    }
    const machine = workload.machine(new Map());
    const options: SimMemberOptions = { group, id, join: true, machine };
    const refusal = await process.run(() =>
      raft.startGroup(options).then(() => undefined, (error) => error)
    );
    this.#destroying.delete(member);
    if (!isRaftError(refusal, "removedMember")) {
      throw refusal ??
        new Error(`Host ${this.id} started member ${id} after destroying it`);
    }
    marks.hit("destroyedMemberRefused");
  }

  /**
   * Moves the host to `address` and restarts it there. If the host cannot be
   * stopped now, it listens at its old address until its next start.
   */
  moveTo(address: string): void {
    this.isElsewhere ||= address !== this.address;
    this.address = address;
    if (!this.isUp || address === this.#listensAt) return;
    this.#restart();
  }

  /** Stops the process and starts it again, unless it cannot be stopped now. */
  #restart(): void {
    this.stop().then(() => {
      if (this.isUp) return;
      this.#world.marks.hit("hostMoved");
      this.start();
    }, (error) => this.#world.time.fail(error));
  }

  /** Calls `stop`, and fails the run if it does not finish in time. */
  #stopInTime(stop: () => Promise<void>): Promise<void> {
    const { electionMs, options, time } = this.#world;
    const mayHang = options.faults.kinds.includes("hangMachine") ||
      options.tail === "hungLeader";
    const settled = this.process.run(stop);
    expectSettled(time, this, {
      kind: "stop",
      settled,
      timeoutMs: STOP_TIMEOUTS * electionMs + STOP_WORK_MS +
        (mayHang ? MACHINE_LIMIT_MS : 0),
      workedMs: () => Math.min(this.ranMs, this.disk.workedMs),
    });
    return settled;
  }

  #failed(error: unknown): void {
    // The host was stopped while it was starting.
    if (isRaftError(error, "stopped")) return;
    if (isRaftError(error, "identityMismatch")) {
      // The group's configuration has a newer address for this host. Move the
      // host to that address, as operators do.
      this.#world.followAddresses();
      if (this.address !== this.#listensAt) return;
      // The member still has to receive the entry with its new address.
      // Operators then restart the process with the option `moved`.
      if (this.hasMoved && !this.#isMoved) return this.#restart();
    }
    const isBroken = isRaftError(error, "storageFailed") ||
      isRaftError(error, "corrupt");
    if (isBroken) return this.#world.hostFailed(this);
    const message = `Host ${this.id} cannot start: ${messageOf(error)}`;
    this.#world.time.fail(new Error(message, { cause: error }));
  }

  /** Ends the process. Returns true if entries were lost. */
  #end(): boolean {
    this.generation++;
    this.process.kill();
    this.#raft = undefined;
    this.#started.clear();
    this.#destroying.clear();
    const hasLostEntries = this.disk.crash();
    this.clock.wake(this.#world.time.now);
    for (const member of this.members.values()) member.end();
    this.#world.wiring.crashed(this.id);
    return hasLostEntries;
  }

  #markPause(mark: string): void {
    const { marks, wiring } = this.#world;
    wiring.paused?.(this.id);
    marks.hit(mark);
    for (const { core } of this.members.values()) {
      if (core?.role === "leader") marks.hit("leaderPaused");
    }
  }

  #newProcess(): SimProcess {
    const { options, time } = this.#world;
    return new SimProcess({
      host: this.id,
      generation: this.generation,
      time,
      clock: this.clock,
      random: this.#random.fork("process"),
      turnMs: options.host.turnMs,
      jitterMs: options.clock.jitterMs,
      roundsDown: options.clock.roundsDown,
    });
  }

  async #watchEvents(raft: RaftHost): Promise<void> {
    const { marks } = this.#world;
    const lost = this.lostPeers = new Set<string>();
    for await (const event of raft.events()) {
      if (event.type === "repaired") marks.hit("tornTailCut");
      if (event.type === "ignored") marks.hit(`ignored:${event.reason}`);
      if (event.type !== "peer") continue;
      if (event.state.type === "connected") lost.delete(event.address);
      else lost.add(event.address);
    }
  }

  /** Starts the production host and then its groups, as a user program does. */
  async #run(process: SimProcess): Promise<void> {
    const { options, wiring } = this.#world;
    this.#listensAt = this.address;
    this.#isMoved = this.hasMoved;
    const settings = parseHostOptions({
      deployment: "simulation",
      log: false,
      address: this.address,
      recovery: { moved: this.#isMoved },
      storage: this.disk.open(process),
      transport: wiring.transport(this.id, process),
      clock: process,
      // The default would make the run depend on the computer's memory.
      limits: { maxStateBytes: 2 ** 50 },
      tuning: { tickMs: options.clock.tickMs },
    });
    this.maxCommandBytes = settings.transport.maxCommandBytes ?? Infinity;
    const { sharedBytes } = options.host;
    const raft = await LocalHost.start(
      settings,
      {},
      {
        minSessionMs: sharedBytes === 0 ? undefined : 0,
        adjustLimits: (limits) => {
          if (sharedBytes === 0) return;
          for (const name of SHARED_LIMITS) limits[name].fix(sharedBytes);
        },
        onUnmarkedWork: (group, work) => {
          if (process.isOver) return;
          this.#world.time.fail(unmarkedWork(this.id, group, work));
        },
        newNode: (group, nodeOptions, wake) => {
          const member = this.members.get(group);
          if (member === undefined) throw new Error(`Unknown group ${group}`);
          // A killed process may keep running briefly. Hide any core that it
          // creates from the checkers.
          if (process.isOver) return new RawNode(nodeOptions);
          return member.newNode(nodeOptions, wake);
        },
        newRunner: (machine) => {
          const runner = new MachineRunner(machine);
          if (machine instanceof WatchedMachine) {
            machine.watch(runner);
          }
          return runner;
        },
      },
    );
    if (process.isOver) return;
    this.#raft = raft;
    this.#watchEvents(raft);
    for (const member of this.members.values()) {
      await this.#startMember(member, raft, process);
    }
    if (process.isOver) return;
    this.#world.links.release(this.id);
    if (options.host.hibernateMs > 0) this.#hibernateIfIdle(process);
  }

  /** Ends the process without a shutdown once it has no timers and no links. */
  #hibernateIfIdle(process: SimProcess): void {
    const { links, marks, options, time } = this.#world;
    const versionNow = () =>
      links.isUnconnected(this.id) ? process.idleVersion : undefined;
    const version = versionNow();
    time.later(
      options.host.hibernateMs,
      { type: "timer", host: this.id },
      () => {
        if (process.isOver) return;
        const members = [...this.members.values()];
        // A member that is starting or stopping waits for its disk without a timer.
        const isIdle = version !== undefined && version === versionNow() &&
          members.every(({ handle, isRetired }) =>
            isRetired || handle?.status().stopped === null
          );
        if (!isIdle || !this.isRunning || !this.#world.mayHibernate) {
          return this.#hibernateIfIdle(process);
        }
        for (const { core } of members) {
          if (core?.role === "leader") marks.hit("leaderHibernated");
          if (core?.conf.witnesses.includes(this.id)) {
            marks.hit(
              "witnessHibernated",
            );
          }
        }
        this.#end();
        links.hibernate(this.id, () => this.start());
      },
    );
  }

  async #startMember(
    member: SimMember,
    raft: RaftHost,
    process: SimProcess,
  ): Promise<void> {
    const isDone = member.isRetired || this.#started.has(member);
    if (process.isOver || isDone) return;
    this.#started.add(member);
    const program = this.#world.groupOf(member);
    const options = program.prepareStart(member);
    let handle: GroupHandle;
    try {
      handle = await raft.startGroup(options) as GroupHandle;
    } catch (error) {
      const handler = program.divergenceHandler;
      if (!isRaftError(error, "diverged") || !handler) throw error;
      if (!process.isOver) handler.refused(member, error.index ?? 0);
      return;
    }
    if (process.isOver) return;
    member.handle = handle;
    program.started(member, handle);
    this.#watch(member, handle, process);
  }

  /**
   * Watches the events of a member and restarts the process if its storage
   * fails, as a supervisor does.
   */
  async #watch(
    member: SimMember,
    handle: GroupHandle,
    process: SimProcess,
  ): Promise<void> {
    const { marks, time } = this.#world;
    for await (const event of handle.events()) {
      if (process.isOver) return;
      if (event.type === "snapshotProblem") {
        marks.hit("snapshotProblem");
        // Ignore problems with other codes. They come from injected faults.
        if (event.code === "machineFailed") {
          const action = `take a snapshot at index ${event.index}`;
          time.fail(machineError(member.id, action, event.cause));
        }
      }
      if (event.type === "snapshot" && event.kind === "taken") {
        marks.hit("snapshotTaken");
        const isJoint = (member.core?.conf.votersOutgoing.length ?? 0) > 0;
        if (isJoint) marks.hit("jointSnapshotTaken");
      }
      if (event.type !== "stopped") continue;
      const { code, message } = event.reason;
      if (handle.pendingCount > 0) {
        time.fail(
          new Error(
            `Member ${handle.id} stopped with ${handle.pendingCount} unsettled calls`,
          ),
        );
      }
      const program = this.#world.groupOf(member);
      const check = LocalGroup.memberOf(handle)?.checks.failedCheck;
      if (code === "diverged" && check && program.divergenceHandler) {
        return program.divergenceHandler.stopped(member, check);
      }
      switch (code) {
        case "stopped":
          return;
        case "storageFailed":
        case "corrupt":
          return this.#world.hostFailed(this);
        case "removed":
        case "replacedDisk":
          return program.retire(member, code);
        default:
          time.fail(
            new Error(`Member ${handle.id} stopped: ${code}: ${message}`, {
              cause: event.reason.cause,
            }),
          );
      }
    }
  }
}
