/**
 * Controls a worker thread from the main thread.
 *
 * @module
 */
import { DESTROY_OPTIONS } from "../host/local_host.ts";
import { copyOptions } from "../codec/options.ts";
import { DEFAULT_CONFIG } from "../core/config.ts";
import type { GroupId } from "../core/types.ts";
import { envelopesBytes } from "../contracts/envelopes.ts";
import { RaftError } from "../contracts/errors.ts";
import { systemClock } from "../util/clock.ts";
import { Log, type LogSink } from "../util/log.ts";
import { logStop } from "../host/reports/event_log.ts";
import type { DestroyOptions } from "../host/options.ts";
import type { HostEvent, HostStatus } from "../contracts/status.ts";
import type {
  Envelope,
  SnapshotTransfer,
  TransportHandler,
} from "../contracts/transport.ts";
import {
  createCallSlot,
  expectWatchedCalls,
  getCallSlots,
} from "../util/running_call.ts";
import { clone, RpcChannel, type ThreadCall } from "./rpc_channel.ts";
import { RemoteGroup, ViewClock } from "./remote_group.ts";
import type { ServedState } from "./served_group.ts";
import type { CallStats, TakenCalls } from "../contracts/call_stats.ts";
import { portToThread, type WorkerThread } from "./threads.ts";
import type {
  SharedOptions,
  WorkerGroupSettings,
  WorkerStarted,
} from "./worker.ts";
import { setNewest } from "../util/maps.ts";

/**
 * Limit on the peer messages and refusal reports queued for a worker. Any
 * excess is dropped; the senders retransmit most messages.
 */
const MAX_WAITING_BYTES = 64 << 20;
/** Estimated overhead of a queued call. */
const CALL_BYTES = 1_024;
/** Estimated overhead of each message in a queued call. */
const MESSAGE_BYTES = 192;
/**
 * Election timeouts allowed for a worker's graceful shutdown, in which it
 * finishes pending writes and transfers leadership.
 */
const STOP_TIMEOUTS = 4;
/**
 * Shutdown time allowed on top of `STOP_TIMEOUTS`. Without a limit, a state
 * machine that blocks its thread would hang the shutdown.
 */
const STOP_WORK_MS = 15_000;
/** Milliseconds that a worker may take to load its file and call `runWorker`. */
const LOAD_MS = 60_000;
/** Maximum number of stored connection states. */
const MAX_PEERS = 4_096;

/** A worker thread that runs groups. */
export class GroupThread {
  readonly rpc: RpcChannel;
  /** The groups assigned to this worker, including stopped ones. */
  readonly groups: Set<GroupId> = new Set();
  /** True if a group could not start or has stopped because of the storage. */
  hasFailedStorage = false;
  /** See `WorkerHost.drain`. The worker itself need not know. */
  isDraining = false;
  readonly #number: number;
  readonly #thread: WorkerThread;
  readonly #onEvent: (event: HostEvent) => void;
  readonly #log: Log;
  readonly #callStats: CallStats;
  readonly #clock = systemClock();
  readonly #viewClock = new ViewClock(this.#clock);
  readonly #callSlot = createCallSlot();
  #lastGroup = 0;
  #tickMs = 0;
  /** Longest election timeout of the groups that were started, in ticks. */
  #electionTicks = DEFAULT_CONFIG.electionTicks;
  #waitingBytes = 0;
  /** The latest purge, unless it has failed or a group was destroyed since. */
  #purged: Promise<unknown> | undefined;
  #status: HostStatus | undefined;
  /** The latest state of each connection. */
  readonly #peers = new Map<string, HostEvent>();
  /** What the worker's host has repaired or found damaged. */
  readonly #findings: HostEvent[] = [];

  constructor(
    number: number,
    thread: WorkerThread,
    onEvent: (event: HostEvent) => void,
    sink: LogSink | undefined,
    callStats: CallStats,
  ) {
    this.#callStats = callStats;
    this.#log = new Log(sink, `worker ${number}`);
    this.#number = number;
    this.#thread = thread;
    this.#onEvent = onEvent;
    const port = portToThread(thread, (reason) => this.#ended(reason));
    const served = {
      /** Called by the worker. Returns this thread's clock reading. */
      report: (_: ThreadCall, calls: TakenCalls, status = this.#status) => {
        this.#status = status;
        for (const call of calls) callStats.add(...call);
        return this.#clock.now();
      },
      /** Called by the worker, because the watchdog belongs to this thread. */
      expectWatchedCalls,
      /**
       * Called by the worker, which has already rate-limited and escaped the
       * line.
       */
      log: async (_context: ThreadCall, ...line: Parameters<LogSink>) => {
        await sink?.(...line);
      },
    };
    this.rpc = new RpcChannel(port, this.#clock, served, { isOpen: false });
  }

  /** Counters of the worker's host. `undefined` until it has reported them. */
  get status(): HostStatus | undefined {
    return this.#status;
  }

  /** The events that a new subscriber receives first. */
  get currentEvents(): readonly HostEvent[] {
    return [...this.#findings, ...this.#peers.values()];
  }

  /** Starts the worker's host. */
  async start(
    options: SharedOptions & { readonly data?: unknown },
  ): Promise<WorkerStarted> {
    this.#tickMs = options.tuning.tickMs;
    // Clone now: the message is queued until the worker listens, and the caller
    // may mutate `data` meanwhile.
    const args = [this.#number, clone(options), this.#callSlot];
    getCallSlots().workers.add(this.#callSlot);
    const timer = this.#clock.setTimer(() => {
      if (this.rpc.isOpen) return;
      this.#ended(`it did not call runWorker() within ${LOAD_MS / 1_000} s`);
    }, LOAD_MS);
    const started = await this.rpc.call<WorkerStarted>("start", args)
      .finally(() => this.#clock.clearTimer(timer));
    const onNotice = (event: HostEvent) => this.#recordEvent(event);
    this.rpc.call("hostEvents", [], { onNotice }).catch(() => {});
    return started;
  }

  async destroyGroup(group: GroupId, options: DestroyOptions): Promise<void> {
    await this.rpc.call("destroyGroup", [
      group,
      copyOptions(options, DESTROY_OPTIONS),
    ]);
    this.groups.delete(group);
    this.#purged = undefined;
  }

  /**
   * Makes the worker announce the shutdown, so that other hosts do not transfer
   * leadership to its members.
   */
  drain(): void {
    this.isDraining = true;
    // A worker that has ended sends no messages anyway.
    this.rpc.call("drain", []).catch(() => {});
  }

  /** Erases the groups that this worker has destroyed. */
  purgeDestroyed(): Promise<unknown> {
    return this.#purged ??= this.rpc.call("purge", []).catch((error) => {
      this.#purged = undefined;
      throw error;
    });
  }

  startGroup<C, R, Q, A, E>(
    options: WorkerGroupSettings,
    purgeDestroyed: () => Promise<unknown>,
  ): Promise<RemoteGroup<C, R, Q, A, E>> {
    const number = ++this.#lastGroup;
    const { electionTicks } = options.tuning;
    let group: RemoteGroup<C, R, Q, A, E> | undefined;
    return new Promise((resolve, reject) => {
      const onNotice = (view: ServedState) => {
        if (group !== undefined) return group.update(view);
        group = new RemoteGroup({
          rpc: this.rpc,
          number,
          clock: this.#viewClock,
          log: this.#log.ofMember(view.status.group, view.status.id),
          electionMs: electionTicks * this.#tickMs,
          limits: options.limits,
          host: this,
          callStats: this.#callStats,
          purgeDestroyed,
        }, view);
        this.#electionTicks = Math.max(this.#electionTicks, electionTicks);
        resolve(group);
      };
      // This call lasts until the member has stopped.
      this.rpc.call("runGroup", [number, options], { onNotice })
        .catch((error) => {
          reject(error);
          // Once the group has started, this call fails only if the thread has
          // died.
          if (group === undefined || group.status().stopped !== null) return;
          const reason = group.lost(error);
          const { id } = group;
          logStop(this.#log.ofMember(group.group, id), reason);
          this.#onEvent({ type: "stopped", group: group.group, id, reason });
        });
    });
  }

  /** Forwards a peer's messages to the worker. */
  receive(
    address: string,
    envelopes: readonly Envelope[],
    storageId: string | null,
  ): void {
    const bytes = envelopesBytes(envelopes) + MESSAGE_BYTES * envelopes.length;
    this.#handle(["receive", address, envelopes, storageId], bytes);
  }

  /** Reports a refused connection or frame to the worker. */
  refused(...problem: Parameters<TransportHandler["refused"]>): void {
    this.#handle(["refused", ...problem], 0);
  }

  /** Streams a peer's snapshot to the worker. */
  async receiveSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    storageId: string | null,
  ): Promise<void> {
    const source = this.rpc.sources.add(transfer);
    const { chunks: _chunks, ...head } = transfer;
    const args = [address, head, source, storageId];
    try {
      await this.rpc.call("receiveSnapshot", args);
    } finally {
      this.rpc.sources.release(source);
    }
  }

  /**
   * Stops the worker's host and terminates the thread, by force on a timeout.
   */
  async stop(): Promise<void> {
    const limitMs = STOP_WORK_MS +
      STOP_TIMEOUTS * this.#electionTicks * this.#tickMs;
    const timer = this.#clock.setTimer(() => {
      const reason = `its host did not stop within ${
        limitMs / 1_000
      } seconds. A state machine may block the thread`;
      this.#ended(reason);
    }, limitMs);
    try {
      await this.rpc.call("stop");
    } catch (error) {
      // If the thread has ended, its host has stopped as well.
      if (this.rpc.closedBy === null) throw error;
    } finally {
      this.#clock.clearTimer(timer);
      this.rpc.close(new RaftError("stopped", "The host has stopped"));
      getCallSlots().workers.delete(this.#callSlot);
      await this.#thread.terminate();
    }
  }

  /** @param dataBytes Size of the messages in the call. */
  #handle(args: readonly unknown[], dataBytes: number): void {
    // Let the last message overshoot the limit, or a very large one would be
    // retransmitted forever.
    if (this.#waitingBytes >= MAX_WAITING_BYTES) return;
    const bytes = CALL_BYTES + dataBytes;
    this.#waitingBytes += bytes;
    this.rpc.call("handle", args)
      .catch(() => {})
      .finally(() => this.#waitingBytes -= bytes);
  }

  #recordEvent(event: HostEvent): void {
    if (event.type === "repaired" || event.type === "damaged") {
      this.#findings.push(event);
    }
    if (event.type === "peer") {
      setNewest(this.#peers, event.address, event, MAX_PEERS);
    }
    this.#onEvent(event);
  }

  #ended(reason: string): void {
    // A thread that dies in a handler leaves its call unfinished.
    getCallSlots().workers.delete(this.#callSlot);
    if (this.rpc.closedBy !== null) return;
    const error = new RaftError(
      "machineFailed",
      `Worker ${this.#number} has ended: ${reason}`,
    );
    this.rpc.close(error);
    this.#status &&= { ...this.#status, groupCount: 0, waiting: [] };
    this.#peers.clear();
    // After an error, some runtimes continue to run the thread.
    this.#thread.terminate();
  }
}
