/**
 * The storage behind a simulated disk, which is in memory unless a test
 * supplies another.
 *
 * @module
 */
import type { GroupId } from "../../core/types.ts";
import type { GroupWrite, Storage } from "../../contracts/storage.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import type { DiskOptions } from "../options/options.ts";
import type { SimRandom } from "../base/prng.ts";

/** A call that changes a storage. A crash may undo it while it is pending. */
export interface PendingOperation {
  /**
   * The method that was called. `"snapshot"` means `commit` of a snapshot
   * writer.
   */
  readonly type: "write" | "compact" | "destroy" | "snapshot" | "close";
  /** The batch that was passed to `write`. */
  readonly batch?: readonly GroupWrite[] | undefined;
  /** The group that was passed to `compact` or `destroy`. */
  readonly group?: GroupId | undefined;
  /** The index that was passed to `compact`. */
  readonly through?: number | undefined;
}

export interface DiskContentParts {
  readonly options: DiskOptions;
  /** Source of randomness, for example to choose what a crash keeps. */
  readonly random: SimRandom;
  /**
   * Maximum bytes of log entries that the storage loads per group when it
   * opens.
   */
  readonly tailBytes: number;
  /** The operations that are not durable, oldest first. */
  readonly pending: () => readonly PendingOperation[];
  /**
   * Simulates a flush. The promise resolves after a virtual delay and rejects
   * if the disk fails. It never settles if the power fails first.
   */
  readonly flush: () => Promise<void>;
  /** Must be called when the `count` oldest operations have become durable. */
  readonly persisted: (count: number) => void;
}

export interface DiskContent {
  /**
   * Returns the storage for a new process. The previous process must have
   * ended.
   */
  open(): Storage;
  /**
   * Simulates a power failure. Returns how many of the pending operations
   * survive, counted from the oldest.
   */
  crash(): number;
  /** Returns an independent copy of the durable data. */
  copy(): DiskContent;
}

/** Creates the content of an empty disk. */
export type NewDiskContent = (parts: DiskContentParts) => DiskContent;

/**
 * Keeps the data in a {@linkcode MemoryStorage}. A crash keeps or drops whole
 * operations.
 */
export class MemoryContent implements DiskContent {
  readonly #parts: DiskContentParts;
  #storage: MemoryStorage;
  /** Whether a flush has failed since the storage was opened (H44). */
  #hasFailed = false;

  constructor(
    parts: DiskContentParts,
    storage: MemoryStorage = new MemoryStorage(),
  ) {
    this.#parts = parts;
    this.#storage = storage.attach({
      onFlush: () => this.#flush(),
      tuning: { tailBytes: parts.tailBytes },
    });
  }

  open(): Storage {
    return this.#storage;
  }

  crash(): number {
    const { options, pending, random } = this.#parts;
    const isKept = random.chance(options.keepPrefixRate);
    const count = isKept ? random.between(0, pending().length) : 0;
    const keepUnflushed = this.#hasFailed ? 0 : count;
    this.#storage = this.#storage.crash({ keepUnflushed });
    this.#hasFailed = false;
    return keepUnflushed;
  }

  copy(): DiskContent {
    return new MemoryContent(this.#parts, this.#storage.copy());
  }

  #flush(): Promise<void> {
    const { flush, pending, persisted } = this.#parts;
    const covered = [...pending()];
    const flushed = flush();
    // The storage must see the flush complete before `persisted` is called. It
    // attaches its handler when this method returns, so attach ours a microtask
    // later. The two then run back to back, with no crash in between.
    queueMicrotask(() => {
      flushed.then(() => {
        // Operations that the storage rejected are no longer pending.
        const left = new Set(pending());
        persisted(covered.filter((operation) => left.has(operation)).length);
      }, () => {
        this.#hasFailed = true;
      });
    });
    return flushed;
  }
}
