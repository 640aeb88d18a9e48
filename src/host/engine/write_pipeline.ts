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

/** Receives write completions in the order in which it added the writes. */
export interface WriteOwner {
  /** Called when this write and all earlier ones are durable. */
  written(number: number): void;
}

/** Writes that are passed to the storage together. */
interface WriteBatch {
  readonly writes: GroupWrite[];
  /** `owners[i]` and `numbers[i]` belong to `writes[i]`. */
  readonly owners: WriteOwner[];
  readonly numbers: number[];
  /** True if at least one write of the batch needs an fsync. */
  sync: boolean;
  /** Called when the batch is durable or has failed. */
  readonly barriers: (() => void)[];
}

export interface WritePipelineOptions {
  readonly clock: Pick<Clock, "now">;
  readonly metrics?: Pick<HostMetrics, "wrote"> | undefined;
  readonly storage: Storage;
  readonly tasks: Tasks;
  /** Called at the first failed write. The pipeline never retries (H44). */
  readonly onFailure: (error: unknown) => void;
}

/**
 * {@linkcode WritePipeline.maxCommands} is lifted once a group has been the
 * only writer for this many batches.
 */
const SOLE_WRITER_BATCHES = 10_000;
const MIN_COMMANDS = 48;
/** Increase of {@linkcode WritePipeline.maxCommands} per on-time tick. */
const COMMANDS_INCREMENT = 2;
/** A tick later than this indicates that turns are too long. */
const MAX_LATE_MS = 3;
/**
 * Larger batches, which build up behind a slow write, are split. In one piece
 * they could block the host or exceed the storage's limits.
 */
const MAX_PART_BYTES = 16 << 20;

/** Combines the writes of all groups and writes one batch at a time. */
export class WritePipeline {
  readonly #options: WritePipelineOptions;
  /** Writes for the next batch. */
  #pending: WriteBatch = emptyBatch();
  /** The batch that the storage is writing. */
  #inFlight: WriteBatch | null = null;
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
   * Limits a leader's unapplied commands, so that a busy group does not delay
   * the others on every host. `Infinity` if only one group writes.
   */
  get maxCommands(): number {
    const isShared = this.#writeCount - this.#changedAt < SOLE_WRITER_BATCHES;
    return isShared ? this.#maxCommands : Infinity;
  }

  /**
   * Additive increase, multiplicative decrease: a late tick means that the host
   * is busy, while otherwise commands may just be waiting for a slow network.
   */
  ticked(lateMs: number): void {
    this.#maxCommands = lateMs > MAX_LATE_MS
      ? Math.max(MIN_COMMANDS, this.#maxCommands / 2)
      : this.#maxCommands + COMMANDS_INCREMENT;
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

  async #write(batch: WriteBatch): Promise<void> {
    const { clock, metrics, storage } = this.#options;
    const { barriers, numbers, owners, sync, writes } = batch;
    let next = 0;
    for (const part of splitBatch(writes)) {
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
function splitBatch(writes: readonly GroupWrite[]): (readonly GroupWrite[])[] {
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

function emptyBatch(): WriteBatch {
  return { writes: [], owners: [], numbers: [], sync: false, barriers: [] };
}
