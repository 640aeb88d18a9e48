/**
 * Spreads the groups of a host over several threads, so that they use several
 * cores.
 *
 * @module
 */
import * as z from "zod/mini";
import type { Message } from "../core/message.ts";
import { ping } from "../core/quiesce.ts";
import type { GroupId } from "../core/types.ts";
import { CallStats } from "../contracts/call_stats.ts";
import { copyEnvelope, versionField } from "../contracts/envelopes.ts";
import { isRaftError, RaftError } from "../contracts/errors.ts";
import { EVENT_OPTIONS } from "../host/calls/call_options.ts";
import { runDetached } from "../util/async_context.ts";
import { systemClock } from "../util/clock.ts";
import { LOG, Log, toLogSink } from "../util/log.ts";
import { Outbox } from "../host/engine/outbox.ts";
import { EventStream } from "../host/reports/event_stream.ts";
import type { DestroyOptions, RaftHostOptions } from "../host/options.ts";
import type { AnyGroup, GroupOf } from "../host/raft_group.ts";
import {
  checkGroupId,
  GROUP_OPTIONS,
  HOST_ADDRESS,
  HOST_OPTIONS,
} from "../host/settings.ts";
import {
  callback,
  checkOptions,
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";
import type {
  GroupStatus,
  HostEvent,
  HostStatus,
} from "../contracts/status.ts";
import type { Envelope } from "../contracts/transport.ts";
import { GroupThread } from "./group_thread.ts";
import { checkStorages } from "./storage_set.ts";
import type { WorkerThread } from "./threads.ts";
import type { Machines, WorkerGroupOptions, WorkerStarted } from "./worker.ts";

/** Options of {@linkcode WorkerHost.start}. */
export interface WorkerHostOptions
  extends Omit<RaftHostOptions, "address" | "clock" | "metrics" | "storage"> {
  /**
   * The address at which other hosts reach this host, as `host:port`. It must
   * be the same at each start, except with `recovery.moved`.
   */
  readonly address: string;
  /**
   * Number of worker threads, usually at most the number of cores. You can
   * increase the number at a later start. Each worker has its own data, so the
   * host refuses to start with fewer workers than before.
   */
  readonly workers: number;
  /**
   * Ids of storages that are lost for good, copied from the error of a refused
   * start. The host then starts without them and forgets their groups, so its
   * members of these groups must be replaced. Other storages are still
   * required.
   *
   * @default {[]}
   */
  readonly lostStorages?: readonly string[] | undefined;
  /**
   * Starts a thread whose module calls `runWorker`. For example `() => new
   * Worker(new URL("./worker.ts",
   * import.meta.url))`, with `Worker` from `node:worker_threads`. On Deno and
   * Bun, a Web Worker also works.
   */
  readonly newWorker: () => WorkerThread;
  /**
   * Passed to the functions `storage` and `transport` of `runWorker`, for
   * example the path of the data directory. Must be a value that can be copied
   * by structured clone.
   */
  readonly data?: unknown;
}

const {
  clock: _clock,
  metrics: _metrics,
  storage: _storage,
  ...SHARED_OPTIONS
} = HOST_OPTIONS;
const OPTIONS = z.strictObject(
  {
    ...SHARED_OPTIONS,
    address: HOST_ADDRESS,
    workers: wholeNumber(),
    lostStorages: z._default(
      z.array(z.string(), { error: "a list of ids" }),
      [],
    ),
    newWorker: callback<() => WorkerThread>(),
    data: z.optional(z.unknown()),
  } satisfies OptionShape<WorkerHostOptions>,
);

type Settings = z.output<typeof OPTIONS>;

// Signals cannot cross threads. Use `stop` to cancel a pending start.
const { signal: _signal, ...WORKER_GROUP_OPTIONS } = GROUP_OPTIONS;
const GROUP = z.strictObject(
  {
    ...WORKER_GROUP_OPTIONS,
    machine: z.string({ error: "the name of a machine of runWorker" }),
  } satisfies OptionShape<WorkerGroupOptions<string>>,
);

/**
 * Runs groups in worker threads. To other hosts, it looks like a `RaftHost`:
 * all groups have the same address.
 *
 * Commands, results, queries and answers are copied between the threads by
 * structured clone. Class instances arrive as plain objects.
 *
 * The status of a group can be about 50 ms old, and older if a worker has more
 * than 50 busy groups. After an event and after each call except reads and writes,
 * it is up to date. Its `appliedIndex` covers every call that has resolved.
 *
 * If a thread ends, for example because of an uncaught error, its groups stop
 * with `machineFailed`. They are available again after a restart of the host.
 *
 * While a state machine blocks its thread, calls to the groups of this thread
 * wait, even beyond their `timeoutMs`. Use the option `signal` to limit this
 * time. Jobs of `whileLeading` run in the main thread, so they continue during
 * this time, although another member may have become the leader. If overlapping
 * jobs can do harm, use the job's `term` as a fencing token.
 *
 * @typeParam M Type of the option `machines` of `runWorker`. It determines the
 * types of the groups.
 */
export class WorkerHost<M extends Machines = Machines>
  implements AsyncDisposable {
  /** The address at which other hosts reach this host. */
  readonly address: string;
  readonly #options: Settings;
  readonly #threads: GroupThread[] = [];
  readonly #events = new EventStream<HostEvent>(() =>
    this.#threads.flatMap((thread) => thread.currentEvents)
  );
  /**
   * Each group is pinned to one thread, because only that thread's storage
   * knows the group's destroyed members.
   */
  readonly #places = new Map<GroupId, GroupThread>();
  /** Groups that run or have data. */
  readonly #known = new Set<GroupId>();
  /** The members that have not closed yet. */
  readonly #members = new Map<GroupId, AnyGroup>();
  readonly #clock = systemClock();
  /** Sends wake-up messages to the followers of failed leaders. */
  readonly #outbox: Outbox;
  #stopping: Promise<void> | undefined;

  private constructor(options: Settings) {
    this.address = options.address;
    this.#options = options;
    this.#outbox = new Outbox(options.transport, () => {});
  }

  /**
   * Starts the workers, which open their storages, and then the transport.
   *
   * @throws {TypeError | RangeError} If an option is wrong.
   * @throws {RaftError} The same codes as `RaftHost.start`, and `machineFailed`
   * if a worker ends before it has started. `identityMismatch` also if no
   * worker opens one of the storages of the last start.
   */
  static async start<M extends Machines = Machines>(
    options: WorkerHostOptions,
  ): Promise<WorkerHost<M>> {
    const settings = parseOptions("Cannot start a host", OPTIONS, options);
    settings.transport.checkAddress?.(settings.address);
    const host = new WorkerHost<M>(settings);
    try {
      await runDetached(() => host.#start());
    } catch (error) {
      // A cleanup failure must not mask the original error.
      await host.stop().catch(() => {});
      throw error;
    }
    return host;
  }

  /**
   * Returns the events of all workers, like `RaftHost.events`. Each worker has
   * its own connections to other hosts.
   */
  events(
    options: { readonly signal?: AbortSignal | undefined } = {},
  ): AsyncIterable<HostEvent> {
    options = checkOptions("Cannot read events", options, EVENT_OPTIONS);
    return this.#events.iterable(options.signal);
  }

  /** Returns the sums of the counters of all workers. */
  status(): HostStatus {
    const statuses = this.#threads.flatMap(({ status }) => status ?? []);
    const sum = (name: keyof HostStatus & `${string}Count`) =>
      statuses.reduce((total, status) => total + status[name], 0);
    return {
      turnCount: sum("turnCount"),
      writeCount: sum("writeCount"),
      frameCount: sum("frameCount"),
      ignoredCount: sum("ignoredCount"),
      refusedCount: sum("refusedCount"),
      groupCount: sum("groupCount"),
      waiting: statuses.flatMap(({ waiting }) => waiting),
      draining: this.#threads.some(({ isDraining }) => isDraining),
    };
  }

  /**
   * Returns the numbers of the groups that run on this host or have data in its
   * storages, ascending.
   */
  groups(): readonly GroupId[] {
    return [...this.#known].sort((left, right) => left - right);
  }

  /** Returns this host's member of a group, or `undefined` if none is running. */
  member(group: GroupId): AnyGroup | undefined {
    const member = this.#members.get(group);
    return member?.status().stopped === null ? member : undefined;
  }

  /**
   * Starts this host's member of a group, like `RaftHost.startGroup`. A new
   * group is assigned to the worker with the fewest groups, and stays there. A
   * worker whose storage has failed gets no new groups.
   *
   * @throws {TypeError | RangeError | RaftError} Like `RaftHost.startGroup`.
   * The code is `unsupported` for a machine with tasks.
   */
  async startGroup<N extends keyof M & string>(
    options: WorkerGroupOptions<N>,
  ): Promise<GroupOf<M[N]>> {
    const checked = parseOptions("Cannot start a group", GROUP, options);
    const { group } = checked;
    const thread = this.#assignThread(group);
    const isNew = !thread.groups.has(group);
    // Count the group now, so that concurrent starts are balanced too.
    thread.groups.add(group);
    const purge = () =>
      Promise.all(this.#threads.map((thread) => thread.purgeDestroyed()));
    const started = await thread.startGroup(checked, purge).catch((error) => {
      if (isNew) thread.groups.delete(group);
      if (isRaftError(error, "storageFailed")) thread.hasFailedStorage = true;
      throw error;
    });
    this.#known.add(group);
    this.#members.set(group, started);
    started.closed.then(({ code }) => {
      if (this.#members.get(group) === started) this.#members.delete(group);
      if (code === "storageFailed") thread.hasFailedStorage = true;
      if (code !== "stopped") this.#wakeOthers(started.status());
    });
    return started as unknown as GroupOf<M[N]>;
  }

  /**
   * Deletes all data of a group on this host, like `RaftHost.destroyGroup`.
   *
   * @throws {RangeError | RaftError} Like `RaftHost.destroyGroup`.
   */
  async destroyGroup(
    group: GroupId,
    options: DestroyOptions = {},
  ): Promise<void> {
    checkGroupId("Cannot destroy a group", group);
    await this.#assignThread(group).destroyGroup(group, options);
    this.#known.delete(group);
  }

  /** Announces that this host will stop soon, like `RaftHost.drain`. */
  drain(): void {
    for (const thread of this.#threads) thread.drain();
  }

  /**
   * Stops all groups, then the transport. Ends a worker that does not stop
   * within 15 seconds plus four election timeouts, for example because a state
   * machine blocks its thread. Further calls return the same promise.
   */
  stop(): Promise<void> {
    this.#stopping ??= this.#stop();
    return this.#stopping;
  }

  /** Calls {@linkcode WorkerHost.stop}; for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #start(): Promise<void> {
    const { log, lostStorages, newWorker, transport, workers, ...others } =
      this.#options;
    // A logger cannot be copied, so the workers send their lines to this
    // thread.
    const shared = { ...others, workers, log: log === false ? log : undefined };
    const sink = toLogSink(log);
    const callStats = new CallStats();
    // A declared field would appear in the API reference.
    Object.assign(this, { [LOG]: new Log(sink, `host ${this.address}`) });
    for (let number = 0; number < workers; number++) {
      const emit = (event: HostEvent) => this.#events.emit(event);
      this.#threads.push(
        new GroupThread(number, newWorker(), emit, sink, callStats),
      );
    }
    const found = await Promise.all(this.#threads.map(async (thread) => (
      { thread, ...await thread.start(shared) }
    )));
    const all = checkStorages(
      found.map((report) => report.storages),
      lostStorages,
    );
    for (const started of found) this.#adopt(started.thread, started);
    const { address, clientAddress, deployment, recovery } = shared;
    if (recovery.moved && this.#known.size === 0) {
      throw new RaftError(
        "identityMismatch",
        "Cannot start a host with the option `recovery.moved`: its storages have no groups",
      );
    }
    const identity = { address, clientAddress, deployment };
    await transport.start(identity, {
      receive: (...frame) => this.#receive(...frame),
      snapshot: async (from, transfer, storageId) =>
        await this.#findThread(transfer.group)
          .receiveSnapshot(from, transfer, storageId),
      // The workers connect to other hosts. This transport only listens, and
      // sends messages on behalf of leaders that have failed.
      peerState: () => {},
      refused: (...problem) => this.#findThread(0).refused(...problem),
    });
    // Write last, so that a start with a wrong option leaves no record behind.
    await Promise.all(
      found.map(({ storages: { own }, thread: { rpc } }) =>
        rpc.call("recordStorages", [{ own, all }])
      ),
    );
  }

  async #stop(): Promise<void> {
    // The groups need the transport while they stop.
    const stops = this.#threads.map((thread) => thread.stop());
    await Promise.allSettled(stops);
    this.#events.end();
    await this.#options.transport.close();
    await Promise.all(stops);
  }

  /**
   * Wakes the other members of a group whose leader has failed. While they
   * are quiesced, they do not notice the failure, because this host is still
   * connected.
   */
  #wakeOthers(status: GroupStatus): void {
    const { conf, group, id: self, role, term } = status;
    if (role !== "leader") return;
    const { addresses, clusterId } = conf;
    const head = { group, clusterId, ...versionField(status.versions) };
    for (const { address, id } of addresses) {
      if (id === self) continue;
      const send = (message: Message) =>
        this.#outbox.add(address, { ...head, message });
      ping({ id: self, term, send }, id);
    }
    this.#clock.schedule(() => this.#outbox.flush());
  }

  /** Registers the groups that a thread found in its storage. */
  #adopt(
    thread: GroupThread,
    { address, destroyed, groups }: WorkerStarted,
  ): void {
    if (address !== this.address) {
      throw new RaftError(
        "identityMismatch",
        `Cannot start a host at "${this.address}": in its stored groups, this host has the address "${address}". If the host moved, start it with the option \`recovery.moved\``,
      );
    }
    for (const group of groups) {
      if (this.#known.has(group)) {
        throw new RaftError(
          "identityMismatch",
          `Cannot start a host: two workers have data of group ${group}`,
        );
      }
      this.#known.add(group);
      this.#places.set(group, thread);
      thread.groups.add(group);
    }
    for (const group of destroyed) {
      if (!this.#places.has(group)) this.#places.set(group, thread);
    }
  }

  /** Passes each message to the thread of its group. */
  #receive(
    address: string,
    envelopes: readonly Envelope[],
    storageId: string | null,
  ): void {
    const parts = new Map<GroupThread, Envelope[]>();
    for (const envelope of envelopes) {
      const thread = this.#findThread(envelope.group);
      parts.getOrInsert(thread, []).push(envelope);
    }
    for (const [thread, part] of parts) {
      // The messages are views into a buffer with one or more whole frames.
      // Copy them out, or the worker would receive and retain the entire
      // buffer.
      thread.receive(address, part.map(copyEnvelope), storageId);
    }
  }

  /**
   * Returns the thread of a group. Messages for unknown groups go to the first
   * running thread, which reports them.
   */
  #findThread(group: GroupId): GroupThread {
    const thread = this.#places.get(group) ??
      this.#threads.find(({ rpc }) => rpc.closedBy === null) ??
      this.#threads[0];
    if (thread !== undefined) return thread;
    throw new RangeError("Cannot use a host without workers");
  }

  /**
   * Returns the thread of a group. For a new group, chooses a running thread
   * whose storage works.
   */
  #assignThread(group: GroupId): GroupThread {
    const known = this.#places.get(group);
    if (known !== undefined) return known;
    const load = ({ groups, hasFailedStorage, rpc }: GroupThread) =>
      hasFailedStorage || rpc.closedBy !== null ? Infinity : groups.size;
    const thread = this.#threads.reduce((one, other) =>
      load(other) < load(one) ? other : one
    );
    this.#places.set(group, thread);
    return thread;
  }
}
