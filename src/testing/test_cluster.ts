/**
 * Runs the members of a group in one process, with a clock that a test controls.
 *
 * @module
 */
import * as z from "zod/mini";
import { MemoryStorage } from "../../storage/memory.ts";
import { MemoryNetwork } from "../../transports/memory.ts";
import {
  callback,
  copyOptions,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";
import { RaftError } from "../contracts/errors.ts";
import {
  type DefinedHooks,
  internalsOf,
} from "../contracts/machine_internals.ts";
import { findProblemList } from "../contracts/problem_list.ts";
import type {
  DueCommands,
  ExtendedMachine,
} from "../contracts/state_machine.ts";
import type { MemberId } from "../core/types.ts";
import { GUARDED_BOOTSTRAP } from "../host/initial_members.ts";
import type { MemberContext } from "../host/context/context.ts";
import { LocalGroup } from "../host/local_group.ts";
import type { GroupOf, RaftGroup } from "../host/raft_group.ts";
import { checkMachine } from "../host/settings.ts";
import {
  MEMBER_OPTIONS,
  type MemberOptions,
  startCustomMember,
} from "../member/start_member.ts";
import { SystemClock } from "../util/clock.ts";
import { describeFound } from "../util/describe_value.ts";
import { DEFAULT_LOG } from "../util/log.ts";
import { isInstance } from "../util/realm.ts";
import { BACKUP, restoreInMemory } from "./backups.ts";
import { getRealTime } from "../util/real_time.ts";
import { withVirtualGlobals } from "./virtual_globals.ts";

type AnyMachine = ExtendedMachine<unknown, unknown, unknown, unknown>;

/** Options of {@linkcode startTestCluster}. All members get the same options. */
export interface TestClusterOptions extends
  Pick<
    MemberOptions<unknown, unknown, unknown, unknown>,
    "limits" | "sessions" | "snapshots" | "tuning"
  > {
  /**
   * Number of members, from 1 to 15. Their ids begin at 1.
   *
   * @default {3}
   */
  readonly size?: number | undefined;
  /**
   * The time at which the cluster's clock starts: a date, or milliseconds since
   * 1970.
   *
   * @default {Date.now()}
   */
  readonly now?: Date | number | undefined;
  /**
   * A backup of one group to start from, such as `createReadStream(path)` or the
   * `chunks()` of `member.backup()`. It has the effects of a real restore.
   */
  readonly backup?: AsyncIterable<Uint8Array> | undefined;
}

/**
 * The members of one group in this process, see {@linkcode startTestCluster}.
 * A method that waits rejects with `timeout` after `limits.timeoutMs` without
 * progress. An id that is not in the cluster is a `RangeError`.
 *
 * @typeParam NewMachine The function that creates the machines
 */
export interface TestCluster<NewMachine extends () => unknown>
  extends AsyncDisposable {
  /** The latest instance of each member, running or not, in order of id. */
  readonly members: readonly GroupOf<NewMachine>[];
  /** The network between the members, for partitions and lost messages. */
  readonly network: MemoryNetwork;
  /** The time that handlers see, in milliseconds since 1970. */
  readonly now: number;
  /** Returns the latest instance of a member. */
  member(id: MemberId): GroupOf<NewMachine>;
  /** Returns the machine of a member, for example to `inspect` its state. */
  machine(id: MemberId): ReturnType<NewMachine>;
  /** Returns the address of a member in {@linkcode TestCluster.network}. */
  address(id: MemberId): string;
  /** Waits until a member leads and can reach a majority, and returns it. */
  leader(): Promise<GroupOf<NewMachine>>;
  /**
   * Advances the clock by `ms` milliseconds. Timers fire in order, each at its
   * scheduled time. Resolves once all members that the leader can reach have
   * applied its log, so you can use `advance(0)` to wait for followers or a
   * migration.
   *
   * The retries and timeouts of tasks follow this clock too. Before it moves, running
   * tasks and pending calls get up to a second of real time to finish.
   *
   * That second also covers the tasks that they schedule in turn, so call
   * `advance(0)` until a long chain has ended.
   *
   * Without a majority, only the clock moves, and the timers fire late.
   */
  advance(ms: number): Promise<void>;
  /** Stops a member gracefully, or all members. Their data is kept. */
  stop(id?: MemberId): Promise<void>;
  /** Stops a member at once, as a power loss does. */
  crash(id: MemberId): Promise<void>;
  /**
   * Starts a member again with its data, after stopping it if it runs. If it can
   * reach a majority, the call waits until it has caught up.
   *
   * @param newMachine Another release, which later restarts of this member also
   * use. The returned member has its types.
   */
  restart<Release extends () => unknown = NewMachine>(
    id: MemberId,
    newMachine?: Release,
  ): Promise<GroupOf<Release>>;
  /** Stops all members; for `await using`. */
  [Symbol.asyncDispose](): Promise<void>;
}

/**
 * Starts an in-memory cluster for a test, with three members by default. It
 * uses no ports or files, and you can crash, restart and partition its members.
 *
 * Machines see a fake clock that moves only when you call `advance`. It drives
 * their timers, `Date` and `performance.now`. Elections and call deadlines use
 * real time, even under the fake timers of Vitest or Jest. `tuning.tickMs` and
 * `tuning.electionTicks` are both 10.
 *
 * See `docs/guides/testing.md`.
 *
 * @typeParam NewMachine The type of `newMachine`, which gives the members their
 * typed commands and queries.
 * @param newMachine Creates a machine: the result of `defineMachine`, or a
 * function such as `() => new KvMachine()`.
 * @param options The cluster's `size`, the clock's start time `now`, and
 * options for all members.
 * @returns The cluster, once it has a leader. Stop it with `stop()` or
 * `await using`.
 * @throws {TypeError | RangeError} If an argument is invalid.
 *
 * @example A timer survives the loss of the leader
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { startTestCluster } from "@balsa/raft/testing";
 * import assert from "node:assert/strict";
 *
 * const newAlarm = defineMachine({
 *   state: { rangAt: 0 },
 *   commands: {
 *     set: { run: (_state, _input, ctx) => ctx.after(60_000, "ring") },
 *     ring: { run: (state) => state.rangAt = Date.now() },
 *   },
 *   queries: { rangAt: (state) => state.rangAt },
 * });
 *
 * await using cluster = await startTestCluster(newAlarm, { now: 0 });
 * const first = await cluster.leader();
 * await first.commands.set();
 * await cluster.crash(first.id);
 * await cluster.advance(3_600_000);
 * assert.equal(await (await cluster.leader()).queries.rangAt(), 60_000);
 * ```
 */
export async function startTestCluster<NewMachine extends () => unknown>(
  newMachine: NewMachine,
  options: TestClusterOptions = {},
): Promise<TestCluster<NewMachine>> {
  options = copyOptions(options, { ...OPTIONS.shape, ...MEMBER_OPTIONS });
  const settings = parseOptions(ACTION, OPTIONS, options);
  const cluster = new VirtualCluster<NewMachine>(settings);
  try {
    await cluster.start(newMachine);
    return cluster;
  } catch (error) {
    // A cleanup failure must not mask the original error.
    await cluster.stop().catch(() => {});
    throw error;
  }
}

type AnyGroup = RaftGroup<unknown, unknown, unknown, unknown>;

const ACTION = "Cannot start a test cluster";
const DEPLOYMENT = "balsa";
/** A tenth of the default election timeout, so that tests fail over quickly. */
const TIMING = { tickMs: 10, electionTicks: 10 };
/** Number of polls before falling back to a timer, which is much slower. */
const FAST_POLLS = 200;
/** How long `advance` waits for running tasks and calls, in real time. */
const SETTLE_TIMEOUT_MS = 1_000;

/** The members check these options themselves. */
function passThrough<Name extends keyof TestClusterOptions>() {
  return z.optional(z.custom<TestClusterOptions[Name]>());
}

const OPTIONS = z.strictObject({
  size: z._default(wholeNumber(1, 15), 3),
  now: z.pipe(
    z.transform((now) => isInstance(now, Date) ? now.getTime() : now),
    z._default(wholeNumber(0), () => Date.now()),
  ),
  backup: z.optional(BACKUP),
  limits: passThrough<"limits">(),
  sessions: passThrough<"sessions">(),
  snapshots: passThrough<"snapshots">(),
  tuning: passThrough<"tuning">(),
});

const NEW_MACHINE = z.object({ newMachine: callback() });
const DURATION = z.object({ ms: wholeNumber(0) });

/** A member's instance, from one start until it stops. */
interface Instance {
  readonly newMachine: () => unknown;
  readonly machine: AnyMachine;
  readonly storage: MemoryStorage;
  readonly group: AnyGroup;
  /** Much cheaper to poll than `status()`. */
  readonly context: MemberContext;
  /** Returns what is due now, or `undefined` until the host has asked for it. */
  due(): DueCommands<unknown> | undefined;
}

class VirtualCluster<NewMachine extends () => unknown>
  implements TestCluster<NewMachine> {
  readonly network = new MemoryNetwork();
  readonly #settings: z.output<typeof OPTIONS>;
  readonly #realClock = new SystemClock(getRealTime());
  readonly #instances: Instance[] = [];
  /** Milliseconds by which the clock has advanced. */
  #elapsed = 0;
  /**
   * Counts the steps of `advance`. Each asks anew what is due, because `work`
   * changes that even while the clock stands still.
   */
  #step = 0;
  /** Concurrent calls of `advance` run one after another, so they add up. */
  #advancing: Promise<unknown> = Promise.resolve();

  constructor(settings: z.output<typeof OPTIONS>) {
    this.#settings = settings;
  }

  get members(): GroupOf<NewMachine>[] {
    return this.#instances.map(({ group }) => this.member(group.id));
  }

  get now(): number {
    return this.#settings.now + this.#elapsed;
  }

  get #timeoutMs(): number {
    return this.#settings.limits?.timeoutMs ?? 10_000;
  }

  async start(newMachine: NewMachine): Promise<void> {
    const { backup, size } = this.#settings;
    const members = Array.from({ length: size }, (_, at) => (
      { id: at + 1, address: addressOf(at + 1) }
    ));
    const storages = backup
      ? await restoreInMemory(backup, DEPLOYMENT, members, this.now)
      : members.map(() => new MemoryStorage());
    for (const [at, storage] of storages.entries()) {
      await this.#start(at + 1, newMachine, storage);
    }
    await this.#catchUp();
  }

  member(id: MemberId): GroupOf<NewMachine> {
    return this.#getInstance(id).group as GroupOf<NewMachine>;
  }

  machine(id: MemberId): ReturnType<NewMachine> {
    return this.#getInstance(id).machine as ReturnType<NewMachine>;
  }

  address(id: MemberId): string {
    return addressOf(this.#getInstance(id).group.id);
  }

  async leader(): Promise<GroupOf<NewMachine>> {
    const leader = await this.#until("find a leader", () => this.#leader());
    return this.member(leader.group.id);
  }

  async advance(ms: number): Promise<void> {
    parseOptions("Cannot advance the clock", DURATION, { ms });
    const advanced = this.#advancing.then(() => this.#advance(ms));
    this.#advancing = advanced.catch(() => {});
    await advanced;
  }

  async stop(id?: MemberId): Promise<void> {
    if (id !== undefined) return await this.#getInstance(id).group.stop();
    const leader = this.#leader();
    const hooks = leader?.context.runner.internals.defined;
    if (leader && hooks?.isWorking()) await this.#handBack(leader, hooks);
    // A leadership transfer would be futile, since the successor stops too.
    const isLeader = ({ group }: Instance) => group.status().role === "leader";
    const stops = this.#instances.map((start) => {
      if (isLeader(start)) halt(start, "The test cluster has stopped");
      return start.group.stop();
    });
    await Promise.allSettled(stops);
    await Promise.all(stops);
  }

  async crash(id: MemberId): Promise<void> {
    const start = this.#getInstance(id);
    start.storage.crash();
    halt(start, `Member ${id} has crashed`);
    await start.group.closed;
  }

  async restart<Release extends () => unknown = NewMachine>(
    id: MemberId,
    newMachine?: Release,
  ): Promise<GroupOf<Release>> {
    const { group, storage, newMachine: previous } = this.#getInstance(id);
    // Ignore the error: a failed member already reports it through `closed`.
    await group.stop().catch(() => {});
    await this.#start(id, newMachine ?? previous, storage.attach());
    await this.#catchUp();
    return this.#getInstance(id).group as GroupOf<Release>;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #start(
    id: MemberId,
    newMachine: () => unknown,
    storage: MemoryStorage,
  ): Promise<void> {
    const { backup: _backup, now: _now, size, ...options } = this.#settings;
    parseOptions(ACTION, NEW_MACHINE, { newMachine });
    const own = newMachine() as AnyMachine;
    checkMachine(ACTION, own);
    // The host calls `dueCommands` again after every state or leader change.
    let latest: { step: number; due: DueCommands<unknown> } | undefined;
    const dueCommands: AnyMachine["dueCommands"] = (_, term, __, version) => {
      const due = own.dueCommands?.(this.#elapsed, term, 0, version);
      latest = { step: this.#step, due: due ?? { commands: [] } };
      // Only `advance` makes commands due, so the host needs no timer.
      return due?.nextAt === undefined ? due : { commands: due.commands };
    };
    const globals = { wallNow: () => this.now, now: () => this.#elapsed };
    const machine = withVirtualGlobals(own, globals, { dueCommands });
    const group = await startCustomMember({
      ...options,
      deployment: DEPLOYMENT,
      id,
      members: Array.from({ length: size }, (_, at) => addressOf(at + 1)),
      // A test loses no disk, so a cluster of one may grow.
      ...GUARDED_BOOTSTRAP,
      // A handler may call its member, whose deadlines are in real time.
      clock: new SystemClock(getRealTime()),
      // Crashes are deliberate in tests, so don't log them.
      log: false,
      limits: {
        // A test must not depend on the memory of the computer that runs it.
        maxStateBytes: internalsOf(own).quota && 1 << 30,
        ...options.limits,
      },
      machine,
      storage,
      transport: this.network.transport(),
      tuning: { ...TIMING, ...options.tuning },
    });
    const problems = findProblemList(group);
    if (problems !== undefined) {
      // A test's author needs the stack of a handler's bug.
      problems.log = DEFAULT_LOG.ofMember(group.group, id);
    }
    const due = () => {
      if (latest?.step === this.#step) return latest.due;
      LocalGroup.memberOf(group)?.checkTimeouts();
      return undefined;
    };
    const context = LocalGroup.memberOf(group)?.context as MemberContext;
    const instance = { newMachine, machine, storage, group, context, due };
    this.#instances[id - 1] = instance;
  }

  /** Otherwise, the next leader would count the stop as their crash. */
  async #handBack(leader: Instance, hooks: DefinedHooks): Promise<void> {
    hooks.handBack(leader.group.closed.then(() => {}));
    const isDone = () => !hooks.isWorking() || this.#leader() !== leader;
    // The members must stop in any case.
    await this.#until("stop", () => isDone() || undefined).catch(() => {});
  }

  #getInstance(id: MemberId): Instance {
    const start = Number.isInteger(id) ? this.#instances[id - 1] : undefined;
    if (start !== undefined) return start;
    throw new RangeError(
      `Cannot find the member: the id is ${
        describeFound(id)
      }, expected 1 to ${this.#settings.size}`,
    );
  }

  async #advance(ms: number): Promise<void> {
    const end = this.#elapsed + ms;
    const settleTimeoutMs = Math.min(SETTLE_TIMEOUT_MS, this.#timeoutMs / 2);
    // Not renewed, or a background load would slow down every step.
    const callsUntil = this.#realClock.now() + settleTimeoutMs;
    for (;;) {
      this.#step++;
      // A task that hangs must not keep its timeout from coming.
      const tasksUntil = this.#realClock.now() + settleTimeoutMs;
      const nextAt = await this.#until(
        "fire the timers",
        () => this.#nextAt(tasksUntil, callsUntil),
      );
      if (this.#elapsed === end) return await this.#catchUp();
      const next = Math.max(Math.ceil(nextAt), this.#elapsed + 1);
      this.#elapsed = Math.min(next, end);
    }
  }

  /** Returns when the next command is due, once all due ones are applied. */
  #nextAt(tasksUntil: number, callsUntil: number): number | undefined {
    if (!this.#hasMajority()) return Infinity;
    const leader = this.#leader();
    // A call to a follower can resolve before the leader has applied its timer.
    if (!leader || this.#instances.some(isAheadOf(leader))) return undefined;
    const due = leader.due();
    const isWorking = internalsOf(leader.machine).defined?.isWorking();
    const now = this.#realClock.now();
    if (isWorking && now < tasksUntil) return undefined;
    // A call that the test has not awaited may still schedule a timer.
    if (now < callsUntil && this.#reachedBy(leader).some(hasCalls)) {
      return undefined;
    }
    return due?.commands.length === 0 ? due.nextAt ?? Infinity : undefined;
  }

  /** Waits until the members that the leader reaches have applied its log. */
  async #catchUp(): Promise<void> {
    let index: number | undefined;
    await this.#until("catch up with the leader", () => {
      if (!this.#hasMajority()) return true;
      const leader = this.#leader();
      if (leader === undefined) return undefined;
      // Other calls may keep the log growing, and a new leader may shorten it.
      const { lastIndex } = leader.context.core;
      const wanted = index = Math.min(index ?? lastIndex, lastIndex);
      return this.#reachedBy(leader).every(({ context, group }) => {
        const { appliedIndex, leader: known } = group.status();
        const member = LocalGroup.memberOf(group);
        // `rpcApp` refuses calls until the end of the turn announces this.
        if (member?.progress().ready && !context.announcer.isReady) {
          return false;
        }
        // A restarted member may have the whole log before it hears of the leader.
        return appliedIndex >= wanted && known === leader.group.id &&
          member?.runner.internals.defined?.isScanning() !== true;
      }) || undefined;
    });
  }

  /** Returns the leader, once it has applied the entries of earlier terms. */
  #leader(): Instance | undefined {
    return this.#instances.find((start) => {
      const { core, core: { role, term } } = start.context;
      if (role !== "leader") return false;
      const followers = this.#reachedBy(start)
        .filter(({ group }) => group.term === term);
      return core.termAt(core.appliedIndex) === term &&
        this.#isMajority(followers);
    });
  }

  #hasMajority(): boolean {
    return this.#instances.some((one) =>
      this.#isMajority(this.#reachedBy(one))
    );
  }

  #isMajority(starts: readonly Instance[]): boolean {
    return starts.length > this.#settings.size / 2;
  }

  /** Returns `start` and the running members that it can reach. */
  #reachedBy(start: Instance): Instance[] {
    const isRunning = ({ context }: Instance) => !context.isStopped;
    const own = addressOf(start.group.id);
    return this.#instances.filter((other) =>
      isRunning(start) && isRunning(other) &&
      !this.network.isBlocked(own, addressOf(other.group.id)) &&
      !this.network.isBlocked(addressOf(other.group.id), own)
    );
  }

  /** Polls until `find` returns a value. */
  async #until<T>(action: string, find: () => T | undefined): Promise<T> {
    const clock = this.#realClock;
    const timeoutMs = this.#timeoutMs;
    const deadline = clock.now() + timeoutMs;
    for (let polls = 0; clock.now() < deadline; polls++) {
      const found = find();
      if (found !== undefined) return found;
      await new Promise<void>((resolve) =>
        polls < FAST_POLLS
          ? clock.schedule(resolve)
          : clock.setTimer(resolve, 1)
      );
    }
    const reasons = this.#instances.flatMap(({ group }) =>
      group.explain().reasons
    );
    throw new RaftError(
      "timeout",
      [`Cannot ${action} within ${timeoutMs} ms`, ...new Set(reasons)].join(
        ". ",
      ),
    );
  }
}

function isAheadOf(leader: Instance): (other: Instance) => boolean {
  // Unlike the status, this index moves in the turn that calls `dueCommands`.
  const applied = leader.context.core.appliedIndex;
  return ({ context }) => context.runner.appliedIndex > applied;
}

function hasCalls({ group }: Instance): boolean {
  return Boolean(LocalGroup.memberOf(group)?.pendingCount);
}

function addressOf(id: MemberId): string {
  return `member-${id}:1`;
}

/** Stops a member without transferring leadership. */
function halt({ group }: Instance, message: string): void {
  LocalGroup.memberOf(group)?.fail(new RaftError("stopped", message));
}
