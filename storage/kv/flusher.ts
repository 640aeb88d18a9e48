/**
 * Writes pending changes with one commit at a time. Changes that arrive during
 * a commit share the next one (group commit).
 *
 * @module
 */
import { RaftError } from "../../src/contracts/errors.ts";
import type { WriteOptions } from "../../src/contracts/storage.ts";
import { EventLoopYielder } from "./event_loop_yielder.ts";
import { isFull } from "./errors.ts";
import { failed } from "../common/errors.ts";
import type { PendingChange } from "./groups.ts";
import { commitInBatches, type JournalTarget, writeChange } from "./journal.ts";
import type { RowOperation } from "./ordered_kv.ts";

/** Provides the changes that a flusher writes. */
export interface FlushSource {
  /** Returns and clears all pending changes. The flusher then writes them. */
  readonly take: () => PendingChange;
  /** Returns some obsolete rows to remove, or none. */
  readonly findGarbage: () => Promise<readonly RowOperation[]>;
}

interface Waiter {
  readonly resolve: () => void;
  readonly reject: (error: RaftError) => void;
}

/** Performs all writes of an open storage. */
export class Flusher {
  readonly #target: JournalTarget;
  readonly #source: FlushSource;
  /** Callers that wait for the next flush. */
  #waiters: Waiter[] = [];
  /** Callers that wait for the running flush. */
  #flushing: Waiter[] | undefined;
  /** Callers that wait for the next chunks of snapshots to be written. */
  #chunkWaiters: Waiter[] = [];
  /** Settles when no flush is running. Never rejects. */
  #loop: Promise<void> | undefined;
  readonly #yielder = new EventLoopYielder();
  #isClosing = false;
  #failure: RaftError | undefined;

  /** Creates a flusher that is idle. */
  constructor(target: JournalTarget, source: FlushSource) {
    this.#target = target;
    this.#source = source;
  }

  /** The error after which the storage accepts no more writes (H44). */
  get failure(): RaftError | undefined {
    return this.#failure;
  }

  /**
   * Resolves when all pending changes are durable. With `sync: false`, this
   * call does not start a flush. It waits for the flushes that other callers
   * have requested.
   */
  flush(options: WriteOptions = {}): Promise<void> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    const isAwaited = options.sync !== false || this.#waiters.length > 0;
    return this.#join(isAwaited ? this.#waiters : this.#flushing);
  }

  /**
   * Resolves when the changes of the running flush are durable. If no flush is
   * running, resolves immediately.
   */
  current(): Promise<void> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    return this.#join(this.#flushing);
  }

  /**
   * Resolves when the pending chunks of snapshots are durable.
   *
   * @throws {RaftError} `snapshotFailed` if the disk has no space for them. The
   * storage continues without them.
   */
  flushChunks(): Promise<void> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    return this.#join(this.#chunkWaiters);
  }

  /** Flushes the pending changes, then stops. Never rejects. */
  async close(): Promise<void> {
    this.#isClosing = true;
    await this.flush().catch(() => {});
    await this.#loop;
  }

  #join(waiters: Waiter[] | undefined): Promise<void> {
    if (waiters === undefined) return Promise.resolve();
    const settled = new Promise<void>((resolve, reject) => {
      waiters.push({ resolve, reject });
    });
    this.#loop ??= this.#run();
    return settled;
  }

  /**
   * Flushes while callers are waiting, then removes obsolete rows. Never
   * rejects.
   */
  async #run(): Promise<void> {
    // Let the caller finish its synchronous code, so that all changes of that
    // code share the first flush.
    await Promise.resolve();
    try {
      let mayHaveGarbage = true;
      const isAwaited = () =>
        this.#waiters.length > 0 || this.#chunkWaiters.length > 0;
      while (isAwaited() || mayHaveGarbage) {
        await this.#yielder.yieldIfDue();
        const written = isAwaited() ? await this.#flush() : 0;
        mayHaveGarbage = await this.#clear(written);
      }
    } catch (error) {
      this.#fail(error);
    }
    this.#loop = undefined;
  }

  /** Returns the number of written rows. */
  async #flush(): Promise<number> {
    this.#flushing = this.#waiters;
    this.#waiters = [];
    const chunkWaiters = this.#chunkWaiters.splice(0);
    const { chunks, ...change } = this.#source.take();
    try {
      await writeChange(this.#target, change);
      for (const { resolve } of this.#flushing) resolve();
      this.#flushing = undefined;
      await this.#writeChunks(chunks, chunkWaiters);
    } catch (error) {
      this.#chunkWaiters.push(...chunkWaiters);
      throw error;
    }
    return change.ahead.length + change.switch.length + chunks.length;
  }

  /**
   * Writes chunks of snapshots with their own commits. If the disk has no space
   * for them, only the snapshots fail (H56).
   */
  async #writeChunks(
    chunks: readonly RowOperation[],
    waiters: readonly Waiter[],
  ): Promise<void> {
    try {
      await commitInBatches(this.#target, chunks);
      for (const { resolve } of waiters) resolve();
    } catch (cause) {
      if (!isFull(cause)) throw cause;
      const { name } = this.#target.kv;
      const error = new RaftError(
        "snapshotFailed",
        `Cannot store a snapshot in "${name}": the disk is full`,
        { cause },
      );
      for (const { reject } of waiters) reject(error);
    }
  }

  /**
   * Removes at least `count` obsolete rows, or all obsolete rows if fewer
   * exist. This minimum prevents obsolete rows from accumulating under a steady
   * load. Returns true if more obsolete rows may exist.
   */
  async #clear(count: number): Promise<boolean> {
    for (let removed = 0; !this.#isClosing;) {
      const garbage = await this.#source.findGarbage();
      try {
        await commitInBatches(this.#target, garbage);
      } catch (error) {
        // Even a removal needs some space. A later call removes the rows.
        if (isFull(error)) return false;
        throw error;
      }
      removed += garbage.length;
      if (garbage.length === 0 || removed >= count) return garbage.length > 0;
      await this.#yielder.yieldIfDue();
    }
    return false;
  }

  #fail(error: unknown): void {
    const { name } = this.#target.kv;
    this.#failure = failed(`write to "${name}"`, error);
    const waiters = [
      ...this.#flushing ?? [],
      ...this.#waiters,
      ...this.#chunkWaiters,
    ];
    this.#flushing = undefined;
    this.#waiters = [];
    this.#chunkWaiters = [];
    for (const { reject } of waiters) reject(this.#failure);
  }
}
