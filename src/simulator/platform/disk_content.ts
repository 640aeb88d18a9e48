/**
 * The data of a simulated disk. The default is the storage in memory. Callers
 * of the simulator may provide another one.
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
}

/** Dependencies of the content, provided by the disk. */
export interface DiskContentParts {
  /** How the disk behaves. */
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

/** The data of a simulated disk. */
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

  /** Uses the data of `storage`; default: an empty storage. */
  constructor(
    parts: DiskContentParts,
    storage: MemoryStorage = new MemoryStorage(),
  ) {
    this.#parts = parts;
    this.#storage = storage.attach({
      onFlush: () => this.#flush(),
      tailBytes: parts.tailBytes,
    });
  }

  /** See {@linkcode DiskContent.open}. */
  open(): Storage {
    return this.#storage;
  }

  /** See {@linkcode DiskContent.crash}. */
  crash(): number {
    const { options, pending, random } = this.#parts;
    const isKept = random.chance(options.keepPrefixPermille);
    const count = isKept ? random.between(0, pending().length) : 0;
    const keepUnflushed = this.#hasFailed ? 0 : count;
    this.#storage = this.#storage.crash({ keepUnflushed });
    this.#hasFailed = false;
    return keepUnflushed;
  }

  /** See {@linkcode DiskContent.copy}. */
  copy(): DiskContent {
    return new MemoryContent(this.#parts, this.#storage.copy());
  }

  #flush(): Promise<void> {
    const { flush, pending, persisted } = this.#parts;
    const covered = [...pending()];
    const flushed = flush();
    // The storage must handle the end of the flush before `persisted` is
    // called. Handlers of a promise run in the order in which they were
    // attached, and the storage attaches its handler as soon as this method
    // returns. So attach the handler below in a microtask, which runs after
    // that. No crash can happen between the two handlers, because they run
    // directly after each other.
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
