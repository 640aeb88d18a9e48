/**
 * Group commit: combines the writes of all members into one storage write.
 *
 * @module
 */
import type { HostMetrics } from "../../contracts/host_metrics.ts";
import type { GroupWrite, Storage } from "../../contracts/storage.ts";
import { entryBytes, type GroupId } from "../../core/types.ts";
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
  readonly metrics?: Pick<HostMetrics, "wrote"> | undefined;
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
