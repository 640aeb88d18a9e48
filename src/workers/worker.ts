/**
 * The part of a {@linkcode WorkerHost} that runs in a worker thread: a
 * {@linkcode RaftHost} with its own storage.
 *
 * @module
 */
import * as z from "zod/mini";
import type { GroupId } from "../core/types.ts";
import { isRaftError, RaftError } from "../contracts/errors.ts";
import { internalsOf } from "../contracts/machine_internals.ts";
import { systemClock } from "../util/clock.ts";
import type { DestroyOptions, GroupOptions } from "../host/options.ts";
import { LocalHost } from "../host/local_host.ts";
import {
  type CheckedGroupOptions,
  checkMachine,
  HOST_OPTIONS,
  type HostSettings,
} from "../host/settings.ts";
import { callback, type OptionShape, parseOptions } from "../codec/options.ts";
import { describeFound } from "../util/describe_value.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import type { Storage } from "../contracts/storage.ts";
import type { StorageSet } from "../codec/host_records.ts";
import type {
  SnapshotTransfer,
  Transport,
  TransportHandler,
} from "../contracts/transport.ts";
import {
  type CallSlot,
  getCallSlots,
  onceWatchable,
} from "../util/running_call.ts";
import { type Port, RpcChannel, type ThreadCall } from "./rpc_channel.ts";
import { type GroupCall, ServedGroup } from "./served_group.ts";
import { portToParent } from "./threads.ts";

/**
 * State machine factories, by name.
 *
 * @internal
 */
export type Machines = Readonly<Record<string, () => object>>;

/**
 * Options of {@linkcode runWorker}.
 *
 * @typeParam D Type of the option `data` of `WorkerHost.start`
 */
export interface WorkerOptions<D> {
  /** State machine factories, which `WorkerHost.startGroup` selects by name. */
  readonly machines: Machines;
  /**
   * Returns the storage of a worker. Each worker needs its own.
   *
   * @param worker The worker's zero-based index, which is stable across
   * restarts.
   * @param data The option `data` of `WorkerHost.start`.
   */
  readonly storage: (worker: number, data: D) => Storage;
  /**
   * Returns the transport of a worker. The worker only sends with it, so set
   * its option `listen` to `false`.
   */
  readonly transport: (worker: number, data: D) => Transport;
}

/** The host options that are the same for all workers. */
export type SharedOptions =
  & Omit<
    HostSettings,
    "clock" | "log" | "metrics" | "storage" | "transport"
  >
  & { readonly log: false | undefined; readonly workers: number };

/** Options of `WorkerHost.startGroup`. */
export interface WorkerGroupOptions<N extends string>
  extends Omit<GroupOptions<never, never, never, never>, "machine" | "signal"> {
  /** Name of the machine in the option `machines` of `runWorker`. */
  readonly machine: N;
}

/** The options of a group after the main thread has checked them. */
export interface WorkerGroupSettings extends CheckedGroupOptions {
  readonly machine: string;
}

/** What a worker found in its storage at startup. */
export interface WorkerStarted {
  readonly address: string;
  /** The groups that have data. */
  readonly groups: readonly GroupId[];
  /** The groups in which a local member was destroyed. */
  readonly destroyed: readonly GroupId[];
  readonly storages: StorageSet;
}

/** Interval between status reports to the main thread. */
const REPORT_MS = 50;
/**
 * Maximum number of groups per report, which keeps reporting to a few percent
 * of a core. The rest wait for the next report.
 */
const MAX_REPORTED = 50;

const OPTIONS = z.strictObject(
  {
    machines: z.record(z.string(), callback<() => object>()),
    storage: callback<WorkerOptions<unknown>["storage"]>(),
    transport: callback<WorkerOptions<unknown>["transport"]>(),
  } satisfies OptionShape<WorkerOptions<unknown>>,
);

type AnyMachine = ExtendedMachine<unknown, unknown, unknown, unknown>;

/** What the functions of {@linkcode WorkerOptions} must return. */
const PARTS = z.object({
  storage: HOST_OPTIONS.storage,
  transport: HOST_OPTIONS.transport,
});

/**
 * Runs groups in this worker thread for the {@linkcode WorkerHost} that has
 * started it. Call this function once in the file that the worker loads.
 */
export function runWorker<D = unknown>(options: WorkerOptions<D>): void {
  const checked = parseOptions("Cannot run a worker", OPTIONS, options);
  serveGroups(checked, portToParent());
}

/** Runs groups for the thread at the other end of the port. */
export function serveGroups<D>(options: WorkerOptions<D>, port: Port): void {
  new GroupRunner(options, port);
}

/** Serves the calls of a {@linkcode WorkerHost}. */
class GroupRunner<D> {
  readonly #options: WorkerOptions<D>;
  readonly #clock = systemClock();
  readonly #rpc: RpcChannel;
  /** The running groups, by the numbers that the other thread chose. */
  readonly #groups = new Map<number, ServedGroup>();
  /** The numbers of the running groups. */
  readonly #numbers = new Map<GroupId, number>();
  /** The numbers of the groups that may have changed since the last report. */
  readonly #changed = new Set<number>();
  /** True while a report is scheduled or in flight. */
  #isReporting = false;
  /** Lower bound on how far the main thread's clock is ahead of ours, in ms. */
  #clockOffset = -Infinity;
  #host: Promise<LocalHost> | undefined;
  /** Handles the messages from other hosts. */
  #handler: TransportHandler | undefined;

  constructor(options: WorkerOptions<D>, port: Port) {
    this.#options = options;
    this.#rpc = new RpcChannel(port, this.#clock, this, { isOpen: true });
    this.#report().catch(() => {});
  }

  async start(
    _context: ThreadCall,
    worker: number,
    options: SharedOptions & { readonly data: D },
    callSlot: CallSlot,
  ): Promise<WorkerStarted> {
    getCallSlots().own = callSlot;
    onceWatchable(() =>
      this.#rpc.call("expectWatchedCalls", []).catch(() => {})
    );
    this.#host = this.#start(worker, options);
    const host = await this.#host;
    const { address } = host;
    const destroyed = host.records.groups;
    const storages = host.records.storages ??
      { own: host.storageId, all: [] };
    return { address, groups: host.groups(), destroyed, storages };
  }

  /** Stores the ids of the storages of all workers. */
  async recordStorages(
    _context: ThreadCall,
    set: StorageSet,
  ): Promise<void> {
    const host = await this.#running();
    await host.records.recordStorages(set);
  }

  /**
   * Runs a group until its member stops. Sends the state of the group to the
   * caller when the member has started, and after changes.
   */
  async runGroup(
    { notify }: ThreadCall,
    number: number,
    { machine: name, ...options }: WorkerGroupSettings,
  ): Promise<void> {
    const host = await this.#running();
    const machine = this.#newMachine(name);
    checkMachine("Cannot start a group", machine);
    if (internalsOf(machine).tasks !== undefined) {
      throw new RaftError(
        "unsupported",
        `Cannot start a group: the machine ${name} has tasks, which cannot run on a worker thread. Start it with a RaftHost`,
      );
    }
    const group = await host.startWithSettings(
      host.resolveSettings(options),
      machine,
    );
    const served = new ServedGroup(group, {
      rpc: this.#rpc,
      now: () => this.#clock.now() + this.#clockOffset,
      notify,
    });
    this.#groups.set(number, served);
    this.#numbers.set(options.group, number);
    served.sendView();
    await group.closed;
    served.lastEvents = await Array.fromAsync(group.events());
    served.sendView();
    // The other thread may call the group until it has received the last state.
    await this.#report();
    this.#groups.delete(number);
    const newest = this.#numbers.get(options.group);
    if (newest === number) this.#numbers.delete(options.group);
  }

  /** Calls a method of a group or of one of its sessions. */
  invoke(context: ThreadCall, call: GroupCall): Promise<unknown> {
    // A stale read needs no turn, but the next report must count it.
    if (call.method === "read") this.#markChanged();
    return this.#group(call.number).invoke(context, call);
  }

  /** Sends the events of a group to the caller until its member stops. */
  async events(context: ThreadCall, number: number): Promise<void> {
    await this.#group(number).events(context);
  }

  /** Sends the events of the host to the caller until the host stops. */
  async hostEvents({ notify }: ThreadCall): Promise<void> {
    const host = await this.#running();
    for await (const event of host.events()) {
      notify(event);
      if (event.type !== "peer") continue;
      // The status of a group contains the client addresses of other hosts.
      for (const number of this.#groups.keys()) this.#markChanged(number);
    }
  }

  async destroyGroup(
    _context: ThreadCall,
    group: GroupId,
    options: DestroyOptions,
  ): Promise<void> {
    const host = await this.#running();
    await host.destroyGroup(group, options);
  }

  async drain(): Promise<void> {
    (await this.#running()).drain();
  }

  async purge(): Promise<void> {
    await (await this.#running()).purgeDestroyed();
  }

  async stop(): Promise<void> {
    // If the host is still starting, its storage must be closed as well.
    const host = await this.#host?.catch(() => undefined);
    await host?.stop();
    // Flush the results of all other calls before this one returns.
    await this.#report();
  }

  /** Dispatches a callback from the main thread's transport to the host. */
  handle(
    _context: ThreadCall,
    method: "receive" | "refused",
    ...args: readonly unknown[]
  ): void {
    const handler = this.#handler;
    if (handler === undefined) return;
    Reflect.apply(Reflect.get(handler, method), handler, args);
    this.#markChanged();
  }

  /**
   * Installs a snapshot from another host.
   *
   * @param source The source id for `RpcChannel.read`.
   */
  async receiveSnapshot(
    _context: ThreadCall,
    address: string,
    transfer: Omit<SnapshotTransfer, "chunks">,
    source: number,
    storageId: string | null,
  ): Promise<void> {
    await this.#handler?.snapshot?.(address, {
      ...transfer,
      chunks: (fromOffset) => this.#rpc.read(source, { fromOffset }),
    }, storageId);
  }

  async #start(
    worker: number,
    { data, ...shared }: SharedOptions & { readonly data: D },
  ): Promise<LocalHost> {
    const start = (recovery: SharedOptions["recovery"]) =>
      LocalHost.start(
        {
          ...shared,
          recovery,
          ...parseOptions("Cannot start a host", PARTS, {
            storage: this.#options.storage(worker, data),
            transport: this.#newTransport(worker, data),
          }),
        },
        {
          workers: shared.workers,
          logSink: shared.log === false
            ? undefined
            : (...line) => this.#rpc.call("log", line),
          onWork: (group) => this.#markChanged(this.#numbers.get(group)),
        },
      );
    const { moved } = shared.recovery;
    try {
      return await start(shared.recovery);
    } catch (error) {
      // `moved` is rejected if this worker has no groups, so retry without it.
      if (!moved || !isRaftError(error, "identityMismatch")) throw error;
      return await start({ moved: false });
    }
  }

  #newMachine(name: string): AnyMachine {
    const { machines } = this.#options;
    if (Object.hasOwn(machines, name)) {
      return machines[name]?.() as AnyMachine;
    }
    throw new TypeError(
      `Cannot start a group: machine is ${describeFound(name)}, expected ${
        Object.keys(machines).join(" or ")
      }`,
    );
  }

  #running(): Promise<LocalHost> {
    if (this.#host !== undefined) return this.#host;
    throw new RaftError("stopped", "Cannot use a worker before it has started");
  }

  #group(number: number): ServedGroup {
    const group = this.#groups.get(number);
    if (group !== undefined) return group;
    throw new RaftError("stopped", "Cannot use a group after it has stopped");
  }

  /**
   * Creates the transport, and intercepts the handler passed to its `start`.
   */
  #newTransport(worker: number, data: D): Transport {
    const transport = this.#options.transport(worker, data);
    const start = transport.start.bind(transport);
    transport.start = (identity, handler) => {
      this.#handler = handler;
      return start(identity, handler);
    };
    return transport;
  }

  /** Adds a group to the next report. The report always includes the host. */
  #markChanged(number = 0): void {
    this.#changed.add(number);
    if (this.#isReporting) return;
    this.#isReporting = true;
    this.#clock.setTimer(() => {
      this.#report().catch(() => {}).finally(() => {
        this.#isReporting = false;
        for (const next of this.#changed) return this.#markChanged(next);
      });
    }, REPORT_MS);
  }

  /**
   * Sends the changed states. Resolves when the other thread has received them.
   */
  async #report(): Promise<void> {
    let count = 0;
    for (const number of this.#changed) {
      if (++count > MAX_REPORTED) break;
      this.#changed.delete(number);
      this.#groups.get(number)?.sendView();
    }
    const host = await this.#host?.catch(() => undefined);
    const calls = host && LocalHost.engineOf(host).limits.callStats.take();
    const report = [calls ?? [], host?.status()];
    const time = await this.#rpc.call<number>("report", report);
    this.#clockOffset = Math.max(this.#clockOffset, time - this.#clock.now());
  }
}
