/**
 * A host in this thread: it opens the storage and the transport, checks the
 * arguments of its calls, and shuts down in order.
 *
 * @module
 */
import * as z from "zod/mini";
import { withoutSlips } from "../codec/kinds/slips.ts";
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import {
  type CallShape,
  checkOptions,
  parseOptions,
} from "../codec/options.ts";
import type { HostMetrics } from "../contracts/host_metrics.ts";
import type { ProblemList } from "../contracts/problem_list.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import type { HostEvent, HostStatus } from "../contracts/status.ts";
import { type OpenedStorage, requirePurge } from "../contracts/storage.ts";
import type { GroupId } from "../core/types.ts";
import { runDetached } from "../util/async_context.ts";
import { type Clock, systemClock } from "../util/clock.ts";
import { bindToCopy } from "../util/copies.ts";
import { LOG, Log, type LogSink, toLogSink } from "../util/log.ts";
import { EVENT_OPTIONS, WAIT_OPTIONS } from "./calls/call_options.ts";
import { hostClock } from "./engine/host_clock.ts";
import { HostEngine } from "./engine/host_engine.ts";
import type { Responder } from "./engine/host_requests.ts";
import type { GroupDirectory } from "./group_directory.ts";
import { type GroupSeed, HostGroups } from "./host_groups.ts";
import type { SharedLimits } from "./limits/shared_limits.ts";
import { StateMemory } from "./limits/state_memory.ts";
import type { LocalGroup } from "./local_group.ts";
import { LeaderBalance } from "./membership/leader_balance.ts";
import type {
  DestroyOptions,
  GroupOptions,
  StartSettings,
  WaitOptions,
} from "./options.ts";
import type { AnyGroup, GroupFor, GroupHost } from "./raft_group.ts";
import {
  type CheckedGroupOptions,
  checkGroupId,
  checkQuota,
  checkWitness,
  defaultQuiesceTicks,
  groupSettings,
  HOST_ADDRESS,
  type HostSettings,
  parseGroupOptions,
  withNewMachine,
} from "./settings.ts";
import { Discovery } from "./startup/discovery/discovery.ts";
import { explainAddress, hostAddress } from "./startup/first_start.ts";
import {
  type MemberSeams,
  startGroup,
  type StartingHost,
} from "./startup/start_group.ts";
import type { Tombstones } from "./startup/tombstones.ts";

/** Default timeout of a request to another host, in milliseconds. */
const REQUEST_MS = 5_000;

const FLUSH_NOT_DURABLE = {
  code: "flushNotDurable",
  message:
    "the storage reports that a power failure can lose acknowledged writes: use it only for development",
} as const;

/** Internal options for hosts that the library starts itself. */
export interface HostUse {
  /** The only group of a host of `startMember`. The host stops with it. */
  readonly onlyGroup?: StartSettings;
  /** The number of workers, if this host is a worker of a `WorkerHost`. */
  readonly workers?: number;
  /** Replaces `storage.open`, to recover the data first. */
  readonly open?: (() => Promise<OpenedStorage>) | undefined;
  /** Replaces the option `log`. */
  readonly logSink?: LogSink | undefined;
  /** Called whenever a group's status may have changed. */
  readonly onWork?: (group: GroupId) => void;
  /** Called at the end of `stop`, which waits for it. */
  readonly onStop?: () => Promise<void> | undefined;
}

/** Lets the simulator replace parts of a host. */
export interface HostSeams extends MemberSeams {
  /** Lowers the limits that the groups share, so that short runs reach them. */
  adjustLimits?(limits: SharedLimits): void;
  /** Called after a turn that has left work which no later turn is going to do. */
  readonly onUnmarkedWork?: (group: GroupId, work: string) => void;
  /** See `HostLimits.minSessionMs`. */
  readonly minSessionMs?: number | undefined;
}

const PEER = z.object({ address: HOST_ADDRESS });
const NEW_CLUSTER = z.object({
  deployment: withoutSlips(
    "a plain name, or `join` if a running cluster has this one",
  ),
});

export const DESTROY_OPTIONS: CallShape<DestroyOptions> = {
  wholeGroup: z.boolean(),
};

/** The implementation of `RaftHost`. */
export class LocalHost implements GroupHost {
  static {
    bindToCopy(this);
  }

  readonly address: string;
  readonly [LOG]: Log;
  /** The problems that affect all members. */
  readonly problems: ProblemList;
  readonly directory: GroupDirectory;
  readonly #options: HostSettings;
  readonly #use: HostUse;
  readonly #engine: HostEngine;
  readonly #groups: HostGroups;
  readonly #parts: StartingHost;
  #stopping: Promise<void> | null = null;
  /** True until a host without data starts its first group. */
  #isNew = false;

  private constructor(
    options: HostSettings,
    { address, storageId }: { address: string; storageId: string },
    use: HostUse,
    seams: HostSeams | undefined,
  ) {
    const clock = hostClock(
      options.clock ?? systemClock(),
      (error) => engine.clockFailed(error),
    );
    const list = () => this.#groups.members().map((one) => one.transfers);
    const engine: HostEngine = new HostEngine({
      log: createLog(options, use, address),
      clock,
      storage: options.storage,
      storageId,
      transport: options.transport,
      tickMs: options.tuning.tickMs,
      address,
      clientAddress: options.clientAddress ?? null,
      metrics: options.metrics,
      observer: options.tuning.spreadLeaders
        ? new LeaderBalance({ clock, groups: list })
        : undefined,
      onWork: use.onWork,
      memory: new StateMemory(use.workers, options.limits?.maxStateBytes),
      minSessionMs: seams?.minSessionMs,
    });
    this.address = address;
    this[LOG] = engine.log;
    this.problems = engine.problems;
    this.directory = engine.directory;
    this.#options = options;
    this.#use = use;
    this.#engine = engine;
    engine.turns.onUnmarkedWork = seams?.onUnmarkedWork;
    seams?.adjustLimits?.(engine.limits.shared);
    const groups = this.#groups = new HostGroups(engine);
    const memberOf = (group: GroupId) => groups.memberOf(group);
    const discovery = new Discovery({ address, engine, memberOf });
    this.#parts = { address, discovery, engine, groups, options, seams };
  }

  /** For `access.ts`. */
  static engineOf(host: LocalHost): HostEngine {
    return host.#engine;
  }

  /** Opens the storage and starts the transport. */
  static async start(
    options: HostSettings,
    use: HostUse = {},
    seams: HostSeams | undefined = undefined,
  ): Promise<LocalHost> {
    const { deployment, clientAddress, storage, transport } = options;
    if (options.address !== undefined) {
      transport.checkAddress?.(options.address);
    }
    const opened = await (use.open?.() ?? storage.open({ deployment }));
    let address: string;
    try {
      address = hostAddress(options, opened.groups, use.onlyGroup);
    } catch (error) {
      await storage.close().catch(() => {});
      throw error;
    }
    const { storageId } = opened;
    const host = new LocalHost(options, { address, storageId }, use, seams);
    const engine = host.#engine;
    for (const repair of opened.repairs) {
      engine.events.found({ type: "repaired", repair });
    }
    if (opened.groups.length === 0) {
      host.#isNew = use.workers === undefined;
      if (opened.path !== undefined) {
        const line = `${engine.log.subject} starts a new log in ${opened.path}`;
        engine.log.write("info", "newLog", line);
      }
    }
    if (use.onlyGroup) host.exemptFromQuota(use.onlyGroup.group);
    if (opened.isDurable === false) {
      engine.problems.add(() => [FLUSH_NOT_DURABLE]);
      engine.problems.review();
    }
    if (opened.problems !== undefined) {
      engine.inspections.watchStorage(opened.problems);
    }
    storage.observe?.({
      failed: (error) => engine.storageFailed(error),
      damaged: (damage) => {
        engine.events.found({ type: "damaged", damage });
        // The running member still has the state in memory. After a new
        // snapshot, the storage can drop the damaged entries.
        host.#groups.memberOf(damage.group)?.snapshots.taker.retake();
      },
    });
    try {
      const isOnlyStorage = use.workers === undefined;
      await host.#groups.adopt(opened, { isOnlyStorage });
      const own = { deployment, address, clientAddress, storageId };
      await transport.start(own, engine.ownership.guard(opened, transport));
    } catch (error) {
      // Do not mask the original error.
      await host.stop().catch(() => {});
      throw explainAddress(error, { address, given: options.address });
    }
    return host;
  }

  events(
    options: { readonly signal?: AbortSignal | undefined } = {},
  ): AsyncIterable<HostEvent> {
    options = checkOptions("Cannot read events", options, EVENT_OPTIONS);
    return this.#engine.events.stream.iterable(options.signal);
  }

  status(): HostStatus {
    const { events, isDraining, outbox, pipeline, turns } = this.#engine;
    const { waiting, ...counts } = events.status();
    return {
      turnCount: turns.count,
      ...counts,
      writeCount: pipeline.writeCount,
      frameCount: outbox.frameCount,
      groupCount: this.#groups.occupiedCount,
      waiting,
      draining: isDraining,
    };
  }

  groups(): readonly GroupId[] {
    return this.#groups.list();
  }

  /** Returns true if {@linkcode groups} includes this one. */
  hasGroup(group: GroupId): boolean {
    return this.#groups.has(group);
  }

  member(group: GroupId): AnyGroup | undefined {
    return this.#groups.handleOf(group);
  }

  /** @ignore */
  addMetrics(metrics: Partial<HostMetrics>): void {
    this.#engine.addMetrics(metrics);
    for (const member of this.#groups.handles()) metrics.add?.(member);
  }

  /** The records about the host itself, for `WorkerHost`. */
  get records(): Pick<Tombstones, "groups" | "recordStorages" | "storages"> {
    return this.#groups.tombstones;
  }

  /** The clock of this host, for its catalog. */
  get clock(): Clock {
    return this.#engine.clock;
  }

  /** The quota of this host and its use, for the catalog. */
  get memory(): Readonly<
    Pick<
      StateMemory,
      "affordableBytes" | "maxBytes" | "usedBytes" | "visibleBytes"
    >
  > {
    return this.#engine.limits.memory;
  }

  /** The name of the deployment, for the catalog. */
  get deployment(): string {
    return this.#options.deployment;
  }

  /** The free space on the storage's disk, for the catalog. */
  get freeBytes(): number {
    return this.#options.storage.space?.()?.freeBytes ?? Infinity;
  }

  /** True if this host was started with `recovery.moved`. */
  get isMoved(): boolean {
    return this.#options.recovery.moved;
  }

  /** Id of the storage, for `WorkerHost`. */
  get storageId(): string {
    return this.#engine.storageId;
  }

  async startGroup<C, R, Q = void, A = unknown, E = C>(
    options: GroupOptions<C, R, Q, A, E>,
  ): Promise<GroupFor<C, R, Q, A, E>> {
    const checked = parseGroupOptions(options);
    const settings = this.resolveSettings(checked);
    if (this.directory.isReserved(settings.group)) {
      throw new RangeError(
        `Cannot start group ${settings.group}: this number is reserved for the catalog's groups. Use a lower one`,
      );
    }
    return await this.startWithSettings(settings, checked.machine);
  }

  /** Like `startGroup`, but the group quiesces unless `tuning` turns that off. */
  startQuiescingGroup<C, R, Q, A, E = C>(
    options: GroupOptions<C, R, Q, A, E>,
  ): Promise<GroupFor<C, R, Q, A, E>> {
    const { tuning } = options;
    const quiesceTicks = tuning?.quiesceTicks ??
      defaultQuiesceTicks(this.#engine.tickMs, tuning?.electionTicks);
    return this.startGroup({ ...options, tuning: { ...tuning, quiesceTicks } });
  }

  /** From its next start, a group with a quota of its own ignores the host's. */
  exemptFromQuota(group: GroupId): void {
    this.#engine.limits.memory.exempt(group);
  }

  /** Returns the settings that a group with these options has on this host. */
  resolveSettings(options: CheckedGroupOptions): StartSettings {
    return groupSettings(options, this.#options);
  }

  /** Like `startGroup`, for callers that have already validated the options. */
  async startWithSettings<C, R, Q, A, E>(
    settings: StartSettings,
    machine: ExtendedMachine<C, R, Q, A, E> | undefined,
  ): Promise<LocalGroup<C, R, Q, A, E>> {
    // The name of an existing cluster may have a slip, and cannot change.
    if (this.#isNew && !settings.join) {
      parseOptions("Cannot start a new cluster", NEW_CLUSTER, this.#options);
    }
    this.#isNew = false;
    const afterStop = this.#use.onlyGroup && (() => this.stop());
    const { purges } = this.#groups;
    const { deployment } = this;
    const handle = { host: this, deployment, purges, afterStop };
    const start = () =>
      runDetached(() => startGroup(this.#parts, settings, machine, handle));
    if (machine !== undefined) {
      checkQuota(settings, machine);
      return await withNewMachine(machine, start);
    }
    checkWitness("Cannot start a group", settings, this.address);
    return await start();
  }

  async destroyGroup(
    group: GroupId,
    options: DestroyOptions = {},
  ): Promise<void> {
    checkGroupId("Cannot destroy a group", group);
    options = checkOptions("Cannot destroy a group", options, DESTROY_OPTIONS);
    await this.#groups.destroy(group, options);
  }

  /** Writes the first data of a group, for the catalog. See `HostGroups.seed`. */
  seedGroup(group: GroupId, seed: GroupSeed): Promise<void> {
    return this.#groups.seed(group, seed);
  }

  /** Erases the data of destroyed groups, for `WorkerHost`. */
  async purgeDestroyed(): Promise<void> {
    await requirePurge(this.#options.storage)(TOMBSTONE_GROUP);
  }

  async request(
    given: string,
    name: string,
    data?: unknown,
    options: WaitOptions = {},
  ): Promise<unknown> {
    options = checkOptions("Cannot send a request", options, WAIT_OPTIONS);
    const { address } = parseOptions("Cannot send a request", PEER, {
      address: given,
    });
    this.#engine.transport.checkAddress?.(address);
    const { signal, timeoutMs = REQUEST_MS } = options;
    const target = { address, group: TOMBSTONE_GROUP, signal, timeoutMs };
    return await this.#engine.requests.request(name, data, target);
  }

  respond(name: string, responder: Responder): () => void {
    return this.#engine.requests.respond(name, responder);
  }

  drain(): void {
    this.#engine.drain();
  }

  stop(): Promise<void> {
    this.#stopping ??= runDetached(() => this.#stop()).finally(
      this.#use.onStop,
    );
    return this.#stopping;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #stop(): Promise<void> {
    this.#parts.discovery.close();
    const stops = this.#groups.stop();
    await Promise.allSettled(stops);
    this.#engine.close();
    try {
      await this.#options.transport.close();
    } finally {
      await this.#engine.tasks.idle();
      await this.#options.storage.close();
    }
    await Promise.all(stops);
  }
}

/** Also warns if the stored data overrides the option `address`. */
function createLog(options: HostSettings, use: HostUse, address: string): Log {
  const log = new Log(
    use.logSink ?? toLogSink(options.log),
    `host ${address}`,
  );
  if (address !== (options.address ?? address)) {
    const line =
      `${log.subject} ignores the option \`address\`, which is "${options.address}", because its stored data belongs to "${address}". If the host has moved, start it with \`recovery.moved\`. If the data is a copy from another host, move it aside`;
    log.write("warn", "address", line);
  }
  return log;
}
