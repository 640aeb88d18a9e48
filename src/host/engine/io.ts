/**
 * Writes the Readys of all members to the storage, reads entries back from it,
 * and applies committed entries to the machines. The writes of all members are
 * combined into one storage write.
 *
 * @module
 */
import type { Message } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { Load, Ready } from "../../core/ready.ts";
import {
  type AppliedConf,
  type Entry,
  entryBytes,
  type GroupId,
  type HardState,
  type LogIndex,
} from "../../core/types.ts";
import type { HostMetrics } from "../../contracts/host_metrics.ts";
import type { ApplyOutcome, MachineRunner } from "../../rsm/machine_runner.ts";
import type { GroupWrite, Storage } from "../../contracts/storage.ts";
import type { Clock } from "../../util/clock.ts";
import type { Tasks } from "../../util/tasks.ts";

/**
 * Adds writes to the pipeline. `written` is called in the order in which the
 * writes were added.
 */
export interface WriteOwner {
  /** Called when this write and all earlier ones are durable. */
  written(number: number): void;
}

/** Writes that are passed to the storage together. */
interface Batch {
  readonly writes: GroupWrite[];
  /** `owners[i]` and `numbers[i]` belong to `writes[i]`. */
  readonly owners: WriteOwner[];
  readonly numbers: number[];
  /** True if at least one write of the batch needs an fsync. */
  sync: boolean;
  /** Called when the batch is durable or has failed. */
  readonly barriers: (() => void)[];
}

/** Dependencies of {@linkcode WritePipeline}. */
export interface WritePipelineOptions {
  readonly clock: Pick<Clock, "now">;
  readonly metrics?: HostMetrics | undefined;
  readonly storage: Storage;
  readonly tasks: Tasks;
  /** Called at the first failed write. The pipeline never retries (H44). */
  readonly onFailure: (error: unknown) => void;
}

/**
 * If only one group has written entries in this many consecutive batches,
 * {@linkcode WritePipeline.maxCommands} no longer limits this group.
 */
const SHARED_COUNT = 10_000;
/** Lowest value of {@linkcode WritePipeline.maxCommands}. */
const MIN_COMMANDS = 48;
/**
 * At each tick that is not late, {@linkcode WritePipeline.maxCommands} grows by
 * this number.
 */
const MORE_COMMANDS = 2;
/** If a tick is later than this, the host has too much work in each turn. */
const MAX_LATE_MS = 3;
/**
 * If the entries of a batch have more bytes than this, the storage gets the batch
 * in several parts. The batch can be very large after a slow write. A single part
 * would block the host, or it would be too large for the storage.
 */
const MAX_PART_BYTES = 16 << 20;

/** Combines the writes of all groups and writes one batch at a time. */
export class WritePipeline {
  readonly #options: WritePipelineOptions;
  /** Writes for the next batch. */
  #pending: Batch = emptyBatch();
  /** The batch that the storage is writing. */
  #inFlight: Batch | null = null;
  /** Set by the first failure and never cleared. */
  #failed = false;
  #writeCount = 0;
  /** The group that added the last entries. */
  #lastGroup: GroupId | null = null;
  /** Value of `#writeCount` when `#lastGroup` last changed. */
  #changedAt = -Infinity;
  #maxCommands = MIN_COMMANDS;

  constructor(options: WritePipelineOptions) {
    this.#options = options;
  }

  /** Number of batches passed to the storage. */
  get writeCount(): number {
    return this.#writeCount;
  }

  /**
   * Maximum number of commands in a leader's log that are not applied yet.
   * Without a limit, each step of a busy group would take long and would delay
   * the other groups on all members. `Infinity` if only one group writes.
   */
  get maxCommands(): number {
    const isShared = this.#writeCount - this.#changedAt < SHARED_COUNT;
    return isShared ? this.#maxCommands : Infinity;
  }

  /**
   * Adapts {@linkcode maxCommands} at each tick. A late tick shows that the
   * host is busy, so the limit is halved. Otherwise the limit grows, because
   * the commands may be waiting for a slow network.
   */
  ticked(lateMs: number): void {
    this.#maxCommands = lateMs > MAX_LATE_MS
      ? Math.max(MIN_COMMANDS, this.#maxCommands / 2)
      : this.#maxCommands + MORE_COMMANDS;
  }

  /**
   * Adds a write to the next batch. `owner.written` receives `number` when the
   * write is durable.
   */
  add(
    owner: WriteOwner,
    number: number,
    write: GroupWrite,
    options: { readonly sync: boolean },
  ): void {
    if (this.#failed) return;
    const { entries, group } = write;
    if (entries.length > 0 && group !== this.#lastGroup) {
      if (this.#lastGroup !== null) this.#changedAt = this.#writeCount;
      this.#lastGroup = group;
    }
    const batch = this.#pending;
    batch.writes.push(write);
    batch.owners.push(owner);
    batch.numbers.push(number);
    if (options.sync) batch.sync = true;
  }

  /** Passes the next batch to the storage, unless a write is in progress. */
  flush(): void {
    if (this.#inFlight !== null || this.#failed) return;
    if (this.#pending.writes.length === 0) return;
    const batch = this.#pending;
    this.#pending = emptyBatch();
    this.#inFlight = batch;
    this.#writeCount++;
    this.#options.tasks.start(
      this.#write(batch),
      (error) => this.#fail(error),
    );
  }

  /** Resolves when all writes added so far are durable or have failed. */
  barrier(): Promise<void> {
    const last = this.#pending.writes.length > 0
      ? this.#pending
      : this.#inFlight;
    if (last === null || this.#failed) return Promise.resolve();
    return new Promise((resolve) => last.barriers.push(resolve));
  }

  async #write(batch: Batch): Promise<void> {
    const { clock, metrics, storage } = this.#options;
    const { barriers, numbers, owners, sync, writes } = batch;
    let next = 0;
    for (const part of partsOf(writes)) {
      const startedAt = clock.now();
      await storage.write(part, { sync });
      if (sync) metrics?.wrote(clock.now() - startedAt);
      for (const end = next + part.length; next < end; next++) {
        owners[next]?.written(numbers[next] ?? 0);
      }
    }
    this.#inFlight = null;
    for (const pass of barriers) pass();
    this.flush();
  }

  #fail(error: unknown): void {
    const lost = [this.#inFlight, this.#pending];
    this.#failed = true;
    this.#inFlight = null;
    this.#pending = emptyBatch();
    this.#options.onFailure(error);
    for (const batch of lost) batch?.barriers.forEach((pass) => pass());
  }
}

/** Divides writes into parts of about `MAX_PART_BYTES`. */
function partsOf(writes: readonly GroupWrite[]): (readonly GroupWrite[])[] {
  const parts: (readonly GroupWrite[])[] = [];
  let start = 0;
  let bytes = 0;
  for (const [at, { entries }] of writes.entries()) {
    for (const entry of entries) bytes += entryBytes(entry);
    if (bytes < MAX_PART_BYTES) continue;
    parts.push(writes.slice(start, at + 1));
    start = at + 1;
    bytes = 0;
  }
  if (start === 0) return [writes];
  if (start < writes.length) parts.push(writes.slice(start));
  return parts;
}

function emptyBatch(): Batch {
  return { writes: [], owners: [], numbers: [], sync: false, barriers: [] };
}

/** A Ready that has not been reported to the core as durable yet. */
interface Outstanding {
  readonly number: number;
  /**
   * True if the Ready has a write. A Ready without a write is durable as soon
   * as all earlier Readys are durable.
   */
  readonly written: boolean;
  readonly messages: readonly Message[];
  /** Called when the Ready is durable, within a turn of the host. */
  readonly onDurable: (() => void) | undefined;
}

/** Dependencies of {@linkcode Durability}. */
export interface DurabilityOptions {
  readonly group: GroupId;
  readonly core: Pick<RawNode, "id" | "persisted">;
  readonly pipeline: WritePipeline;
  /** Only configurations with a higher index than this must be stored. */
  readonly confIndex: LogIndex;
  readonly send: (message: Message) => void;
  /** Requests a turn. */
  readonly wake: () => void;
}

/**
 * Writes the Readys of one member. Messages that depend on the written data are
 * held back until the data is durable (thesis §3.8).
 */
export class Durability implements WriteOwner {
  readonly #options: DurabilityOptions;
  /** Readys that have not been reported as durable yet, oldest first. */
  #outstanding: Outstanding[] = [];
  /** `number` of the last Ready passed to {@linkcode take}. */
  #lastNumber = 0;
  /** The writes of all Readys up to this number are durable. */
  #durableNumber = 0;
  /**
   * A commit index that is not written yet. No message depends on it, so it
   * waits for the next write.
   */
  #unwritten: HardState | undefined;
  /** True if `#unwritten` has been waiting since the last tick. */
  #hasWaited = false;

  constructor(options: DurabilityOptions) {
    this.#options = options;
  }

  /** Adds the write of a Ready to the pipeline. */
  take(ready: Ready, onDurable?: () => void): void {
    this.#lastNumber = ready.number;
    if (ready.hardState !== undefined) this.#unwritten = ready.hardState;
    const written = ready.mustSync;
    if (written) {
      this.#options.pipeline.add(this, ready.number, {
        group: this.#options.group,
        create: this.#founded(ready),
        hardState: this.#unwritten,
        snapshot: ready.snapshot,
        entries: ready.entries,
      }, { sync: true });
      this.#unwritten = undefined;
    }
    const messages = ready.messagesAfterPersist;
    const { number } = ready;
    this.#outstanding.push({ number, written, messages, onDurable });
    if (!written) this.release();
  }

  /**
   * Returns the data that creates the group in the storage, if this member has
   * just received the founding configuration.
   */
  #founded({ bootstrapConf: conf }: Ready): GroupWrite["create"] {
    if (conf === undefined) return undefined;
    const snapshot = { index: 0, term: 0, conf };
    return { node: this.#options.core.id, snapshot };
  }

  /**
   * Stores a configuration that was applied. The log contains it too, but the
   * next start needs this host's address before it replays the log. A replay
   * does not replace the stored configuration by an older one.
   */
  storeConf(conf: AppliedConf): void {
    const { confIndex, group, pipeline } = this.#options;
    if (conf.index <= confIndex) return;
    pipeline.add(this, this.#lastNumber, { group, entries: [], conf }, {
      sync: true,
    });
  }

  /**
   * Called at each tick. Writes the commit index if the previous tick already
   * found an unwritten commit index.
   */
  tick(): void {
    if (this.#hasWaited) this.flush();
    this.#hasWaited = this.#unwritten !== undefined;
  }

  /** Writes the commit index if it is not written yet. */
  flush(): void {
    if (this.#unwritten === undefined) return;
    const { group, pipeline } = this.#options;
    const hardState = this.#unwritten;
    this.#unwritten = undefined;
    pipeline.add(this, this.#lastNumber, { group, hardState, entries: [] }, {
      sync: false,
    });
  }

  /**
   * Called when Ready `number` is durable. The pipeline makes this call outside
   * of turns.
   */
  written(number: number): void {
    if (number <= this.#durableNumber) return;
    this.#durableNumber = number;
    this.#options.wake();
  }

  /** Sends the messages of durable Readys. Called in every turn. */
  release(): void {
    let released = 0;
    for (const ready of this.#outstanding) {
      const { number, written } = ready;
      if (written && number > this.#durableNumber) break;
      for (const message of ready.messages) this.#options.send(message);
      this.#options.core.persisted(number);
      ready.onDurable?.();
      released++;
    }
    if (released > 0) this.#outstanding = this.#outstanding.slice(released);
  }
}

/** Dependencies of {@linkcode Loads}. */
export interface LoadsOptions {
  readonly group: GroupId;
  readonly core: Pick<
    RawNode,
    "appliedIndex" | "entriesLoaded" | "loadFailed"
  >;
  readonly storage: Pick<Storage, "read">;
  readonly tasks: Tasks;
  /** Called if committed entries cannot be read. The member must then stop. */
  readonly onFailure: (error: unknown) => void;
  /** Runs `work` in the host's next turn. */
  readonly inTurn: (work: () => void) => void;
}

/** Reads entries from the storage if the core no longer has them in memory. */
export class Loads {
  readonly #options: LoadsOptions;

  constructor(options: LoadsOptions) {
    this.#options = options;
  }

  /** Reads the entries that the core requested. */
  start(load: Load): void {
    const { core, group, inTurn, storage, tasks } = this.#options;
    const read = async () => {
      const entries = await storage.read({ group, ...load });
      inTurn(() => core.entriesLoaded(load, entries));
    };
    tasks.start(read(), (error) => inTurn(() => this.#failed(load, error)));
  }

  /**
   * Handles a failed read. The failure is fatal only if the entries had to be
   * applied.
   */
  #failed(load: Load, error: unknown): void {
    const { core, onFailure } = this.#options;
    if (load.purpose !== "apply") core.loadFailed(load);
    // If a snapshot has replaced the entries, they are no longer needed.
    else if (load.through > core.appliedIndex) onFailure(error);
  }
}

/**
 * Number of settled calls after which a turn stops applying entries. After the
 * turn, the program handles the results, for example by writing responses to
 * sockets. Handling the results can take much longer than applying the entries.
 * With this limit, the host can process new requests in between.
 */
export const MAX_SETTLED_PER_TURN = 64;
/**
 * How long a member should take to apply one slice of entries, in milliseconds.
 * After a slower slice, the next slice has half as many entries. After a much
 * faster slice, the next slice has twice as many.
 */
const SLICE_BUDGET_MS = 2;
/**
 * Largest number of entries in a slice. The results of a slice are in memory at
 * the same time, and each one can have several megabytes.
 */
const MAX_SLICE_COUNT = 256;
/**
 * Largest number of entries in the first slice after a pause. The duration of
 * earlier slices says little about new commands.
 */
const FIRST_SLICE_COUNT = 64;

/** Dependencies of {@linkcode Applier}. */
export interface ApplierOptions<R> {
  readonly runner: Pick<MachineRunner<unknown, R, unknown, unknown>, "apply">;
  readonly clock: Clock;
  /** Called within a turn after these entries were applied. */
  readonly onApplied: (
    entries: readonly Entry[],
    outcomes: readonly ApplyOutcome<R>[],
  ) => void;
  /**
   * Called if the machine failed. Its state is then unknown, so the member must
   * stop (H125).
   */
  readonly onFailure: (error: unknown) => void;
  /** Runs `work` in the host's next turn. */
  readonly inTurn: (work: () => void) => void;
}

/**
 * The queue of committed entries that the machine has not applied yet. It
 * applies them in order and in small slices, so that one group does not delay
 * other groups (H110).
 */
export class Applier<R> {
  readonly #options: ApplierOptions<R>;
  /** Non-empty batches in the order in which the core returned them. */
  #batches: (readonly Entry[])[] = [];
  /** How many entries of the first batch the machine has already received. */
  #taken = 0;
  /** The running asynchronous apply. No other apply starts before it ends. */
  #running: Promise<void> | null = null;
  #runningCount = 0;
  /** True while a snapshot is replacing the machine's state. */
  #isHeld = false;
  #sliceCount = FIRST_SLICE_COUNT;

  constructor(options: ApplierOptions<R>) {
    this.#options = options;
  }

  /** True if {@linkcode step} has entries to apply. */
  get hasWork(): boolean {
    return this.#running === null && !this.#isHeld && this.#batches.length > 0;
  }

  /** True while an asynchronous apply is running. */
  get isBusy(): boolean {
    return this.#running !== null;
  }

  /** Number of entries in the running asynchronous apply; 0 if none runs. */
  get runningCount(): number {
    return this.isBusy ? this.#runningCount : 0;
  }

  /**
   * Drops all queued entries, because a snapshot replaces them, and pauses
   * until {@linkcode release}. Resolves when no apply is running.
   */
  hold(): Promise<void> {
    this.#isHeld = true;
    this.#batches = [];
    this.#taken = 0;
    return this.#running ?? Promise.resolve();
  }

  /**
   * Resumes after the state was replaced. Entries queued since {@linkcode hold}
   * are applied to the new state.
   */
  release(): void {
    this.#isHeld = false;
  }

  /** Queues committed entries. They must directly follow the previous ones. */
  push(entries: readonly Entry[]): void {
    if (entries.length === 0) return;
    if (this.#batches.length === 0) {
      this.#sliceCount = Math.min(this.#sliceCount, FIRST_SLICE_COUNT);
    }
    this.#batches.push(entries);
  }

  /**
   * Applies one slice, or starts an asynchronous apply. The slice is small if
   * callers wait for the results.
   */
  step(hasCallers: boolean): void {
    if (!this.hasWork) return;
    const maxCount = hasCallers ? MAX_SETTLED_PER_TURN : Infinity;
    const entries = this.#takeSlice(Math.min(this.#sliceCount, maxCount));
    // Do not measure small slices: reading the clock costs about as much as
    // applying one entry.
    const measured = entries.length >= Math.min(this.#sliceCount, 16);
    const startedAt = measured ? this.#options.clock.now() : 0;
    const outcomes = this.#options.runner.apply(entries);
    if (!(outcomes instanceof Promise)) {
      if (measured) this.#adapt(this.#options.clock.now() - startedAt);
      this.#options.onApplied(entries, outcomes);
      return;
    }
    const { inTurn, onFailure } = this.#options;
    this.#runningCount = entries.length;
    this.#running = this.#finish(entries, outcomes).catch((error) =>
      inTurn(() => onFailure(error))
    );
  }

  async #finish(
    entries: readonly Entry[],
    pending: Promise<readonly ApplyOutcome<R>[]>,
  ): Promise<void> {
    const outcomes = await pending;
    this.#options.inTurn(() => {
      this.#running = null;
      this.#options.onApplied(entries, outcomes);
    });
  }

  #takeSlice(maxCount: number): readonly Entry[] {
    const first = this.#batches[0] ?? [];
    const from = this.#taken;
    const through = Math.min(first.length, from + maxCount);
    if (through === first.length) {
      this.#batches.shift();
      this.#taken = 0;
    } else {
      this.#taken = through;
    }
    const whole = from === 0 && through === first.length;
    return whole ? first : first.slice(from, through);
  }

  #adapt(elapsedMs: number): void {
    if (elapsedMs > SLICE_BUDGET_MS) {
      this.#sliceCount = Math.max(1, this.#sliceCount >> 1);
    } else if (elapsedMs < SLICE_BUDGET_MS / 4) {
      this.#sliceCount = Math.min(MAX_SLICE_COUNT, this.#sliceCount * 2);
    }
  }
}
