/**
 * Commits the pending changes of all groups, and sweeps obsolete rows between
 * commits.
 *
 * @module
 */
import { isRaftError, RaftError } from "../../src/contracts/errors.ts";
import { noop } from "../../src/util/tasks.ts";
import { failed } from "../common/errors.ts";
import { IoQueue } from "../common/io_queue.ts";
import { isFull } from "./errors.ts";
import { EventLoopYielder } from "./event_loop_yielder.ts";
import type { KvGroupTable } from "./groups.ts";
import { commitInBatches, type JournalTarget, writeChange } from "./journal.ts";

/** An error that fails only a task's own callers, not the queue. */
type LocalFailure = RaftError | undefined;

/** Performs all writes of an open storage. */
export class Flusher {
  readonly #target: JournalTarget;
  readonly #groups: KvGroupTable;
  readonly #queue: IoQueue<LocalFailure>;
  readonly #yielder = new EventLoopYielder();
  /** Number of rows that were written since the last sweep began. */
  #writtenRows = 0;
  /**
   * True if the engine may have free space to release. It starts as true,
   * because an earlier run may have left some.
   */
  #mayShrink = true;
  #isClosing = false;

  constructor(target: JournalTarget, groups: KvGroupTable) {
    this.#target = target;
    this.#groups = groups;
    this.#queue = new IoQueue({
      toFailure: (error) => failed(`write to "${target.kv.name}"`, error),
    });
  }

  /** The error after which the storage accepts no more writes (H44). */
  get failure(): RaftError | undefined {
    return this.#queue.failure;
  }

  /** Resolves when all pending changes are durable. */
  async flush(): Promise<void> {
    await this.#queue.run(this.#writeChanges);
  }

  /** Resolves when the changes that are being written are durable. */
  current(): Promise<void> {
    return this.#queue.current();
  }

  /**
   * Resolves when the pending snapshot chunks are durable.
   *
   * @throws {RaftError} `snapshotFailed` if the disk has no space for them. The
   * storage continues without them.
   */
  async flushChunks(): Promise<void> {
    const failure = await this.#queue.run(this.#writeChunks);
    if (failure !== undefined) throw failure;
  }

  /** Removes all obsolete rows, and has the engine erase them. */
  async purge(): Promise<void> {
    const failure = await this.#queue.run(this.#purge);
    if (failure !== undefined) throw failure;
  }

  /** Flushes everything that is pending, then stops. Never rejects. */
  async close(): Promise<void> {
    this.#isClosing = true;
    await this.flushChunks().catch(noop);
    await this.#queue.idle();
    this.#yielder.stop();
  }

  readonly #writeChanges = async (): Promise<undefined> => {
    const change = this.#groups.take();
    await this.#yielder.yieldIfDue();
    await writeChange(this.#target, change);
    this.#writtenRows += change.ahead.length + change.switch.length;
    this.#sweepLater();
  };

  /**
   * Writes snapshot chunks in separate commits. If the disk has no space for
   * them, only the snapshots fail (H56).
   */
  readonly #writeChunks = async (): Promise<LocalFailure> => {
    const chunks = this.#groups.takeChunks();
    // Store the groups first, because orphaned rows count as corruption.
    await this.#writeChanges();
    try {
      await commitInBatches(this.#target, chunks);
      this.#writtenRows += chunks.length;
      return undefined;
    } catch (cause) {
      if (!isFull(cause)) throw cause;
      return new RaftError(
        "snapshotFailed",
        `Cannot store a snapshot in "${this.#target.kv.name}": the disk is full`,
        { cause },
      );
    }
  };

  readonly #purge = async (): Promise<LocalFailure> => {
    await this.#writeChanges();
    try {
      while (await this.#removeGarbage() > 0);
      await this.#target.kv.purge?.();
      return undefined;
    } catch (error) {
      if (!isFull(error) && !isRaftError(error, "unsupported")) throw error;
      return failed(`purge "${this.#target.kv.name}"`, error);
    }
  };

  /** Removes some obsolete rows, and returns how many. */
  async #removeGarbage(): Promise<number> {
    const garbage = await this.#groups.findGarbage();
    if (garbage.length === 0) return 0;
    await commitInBatches(this.#target, garbage);
    this.#mayShrink = true;
    await this.#yielder.yieldIfDue();
    return garbage.length;
  }

  /** Asks the engine to release some space, and queues the next step. */
  async #shrink(): Promise<undefined> {
    if (!this.#mayShrink || this.#isClosing) return;
    this.#mayShrink = await this.#target.kv.shrink?.() ?? false;
    if (!this.#mayShrink) return;
    await this.#yielder.yieldIfDue();
    this.#sweepLater();
  }

  #sweepLater(): void {
    // If the sweep fails, the next call reports it.
    if (!this.#isClosing) this.#queue.run(this.#sweep).catch(noop);
  }

  /**
   * Removes at least as many obsolete rows as were written, so that they do not
   * accumulate under a steady load. Yields to queued changes before it removes
   * more. The engine shrinks only afterwards, or it would move obsolete rows.
   */
  readonly #sweep = async (): Promise<undefined> => {
    let due = this.#writtenRows;
    this.#writtenRows = 0;
    do {
      try {
        const count = await this.#removeGarbage();
        if (count === 0) return await this.#shrink();
        due -= count;
      } catch (error) {
        // Even deleting needs disk space, so leave the rows to a later sweep.
        if (isFull(error)) return;
        throw error;
      }
    } while (due > 0 && !this.#isClosing);
    this.#sweepLater();
  };
}
