/**
 * Divides a host's memory among the states of its groups.
 *
 * All members of a group hold the same state, so they would run out of memory
 * together, and again after each restart. The host only computes the quotas. Each
 * machine enforces its own, as only it knows which commands grow its state.
 *
 * @module
 */
import { RESERVE } from "../../contracts/machine_internals.ts";
import type { Problem } from "../../contracts/problems.ts";
import {
  type MemoryLimits,
  readMemoryLimits,
} from "../../util/memory_limits.ts";

const MIB = 1 << 20;
/** What a process needs for the runtime, the log's tail and messages in flight. */
const PROCESS_BYTES = 300 * MIB;
/**
 * Peak memory per byte of state. A member holds two states while it takes or
 * installs a snapshot, and the garbage collector frees old rows late.
 */
const PEAK_FACTOR = 4;
/** Keeps small containers usable. */
const MIN_BYTES = 16 * MIB;
/** An isolate has 128 MB, and uses smaller buffers than a process. */
const WORKERD_BYTES = 19 * MIB;
/** Applies if the runtime does not report its memory. */
const ASSUMED_MEMORY = 1_024 * MIB;
/** Reserved in equal parts, so that one group cannot starve all others. */
const RESERVED_RATIO = 1 / 8;
const WARNING_RATIO = 0.8;

/**
 * Returns the default quota of all groups in one of `threads` threads. At most a
 * third of a state is on the heap, so two states leave room there.
 */
export function defaultQuota(
  { heap, process }: MemoryLimits,
  threads: number,
): number {
  const bytes = Math.min(
    (process - PROCESS_BYTES) / PEAK_FACTOR / threads,
    heap,
  );
  return Math.floor(Math.max(MIN_BYTES / threads, bytes / (1 + RESERVE)));
}

/** The memory for the states of one host, or of one of its worker threads. */
export class StateMemory {
  /** The size of all states, including those that have a quota of their own. */
  usedBytes = 0;
  /** Number of members that share the default quota. */
  sharerCount = 0;
  readonly #threads: number;
  readonly #readLimits: () => MemoryLimits;
  #maxBytes: number | undefined;
  #unknown: Problem | undefined;

  constructor(threads = 1, readLimits: () => MemoryLimits = readMemoryLimits) {
    this.#threads = threads;
    this.#readLimits = readLimits;
  }

  /** Read on first use, because Deno needs a permission for it. */
  get maxBytes(): number {
    return this.#maxBytes ??= this.#findMaxBytes();
  }

  /** Returns how large a state of `bytes` may become beside the others. */
  shareOf(bytes: number, scale: number): number {
    const { sharerCount, usedBytes } = this;
    const maxBytes = this.maxBytes * scale;
    const reserved = maxBytes * RESERVED_RATIO / sharerCount;
    const taken = usedBytes - bytes + (sharerCount - 1) * reserved;
    return Math.floor(Math.max(reserved, maxBytes - taken));
  }

  problems(): Problem[] {
    if (this.sharerCount === 0) return [];
    const { maxBytes, usedBytes } = this;
    return [
      ...warn("the groups of this host have", usedBytes, maxBytes),
      ...this.#unknown === undefined ? [] : [this.#unknown],
    ];
  }

  #findMaxBytes(): number {
    if (globalThis.navigator?.userAgent === "Cloudflare-Workers") {
      return WORKERD_BYTES;
    }
    try {
      return defaultQuota(this.#readLimits(), this.#threads);
    } catch (cause) {
      this.#unknown = {
        code: "memoryUnknown",
        message:
          "cannot read the size of the memory, so the state quota assumes 1 GiB. Set limits.maxStateBytes, or give Deno --allow-sys=systemMemoryInfo",
        cause,
      };
      const assumed = { process: ASSUMED_MEMORY, heap: Infinity };
      return defaultQuota(assumed, this.#threads);
    }
  }
}

/** The quota of one member whose machine counts its state. */
export class StateQuota {
  readonly #memory: StateMemory;
  readonly #measure: () => number;
  /** The option `limits.maxStateBytes`. */
  readonly #fixedBytes: number | undefined;
  /** This member's part of `usedBytes` of the host. */
  #bytes = 0;
  #isClosed = false;

  constructor(
    memory: StateMemory,
    measure: () => number,
    fixedBytes: number | undefined,
  ) {
    this.#memory = memory;
    this.#measure = measure;
    this.#fixedBytes = fixedBytes;
    if (fixedBytes === undefined) memory.sharerCount++;
    this.update();
  }

  get bytes(): number {
    return this.#measure();
  }

  get maxBytes(): number {
    return this.scaled(1);
  }

  /** See `Quota`. */
  scaled(scale: number): number {
    if (this.#fixedBytes !== undefined) return this.#fixedBytes * scale;
    // A stopped member still has a status, but no share.
    if (this.#isClosed) return this.#memory.maxBytes;
    return this.#memory.shareOf(this.#bytes, scale);
  }

  /** The quota if all groups of the host were equally large. */
  get evenShare(): number {
    const memory = this.#memory;
    return this.#fixedBytes ??
      memory.maxBytes / Math.max(1, memory.sharerCount);
  }

  /** Tells the host the current size of the state. */
  update(): void {
    const bytes = this.#isClosed ? 0 : this.bytes;
    this.#memory.usedBytes += bytes - this.#bytes;
    this.#bytes = bytes;
  }

  problems(): Problem[] {
    const { bytes, maxBytes } = this;
    if (bytes >= maxBytes) {
      return [{
        code: "storeFull",
        message:
          `the state has ${bytes} bytes, and this member's quota is ${maxBytes}. While it leads, commands that add data fail. While another member leads, it may run out of memory. ${ADVICE}`,
      }];
    }
    // The host warns for the groups that share its quota.
    if (this.#fixedBytes === undefined) return [];
    return warn("the state has", bytes, maxBytes);
  }

  /** Gives the member's share back to the host. */
  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    if (this.#fixedBytes === undefined) this.#memory.sharerCount--;
    this.update();
  }
}

const ADVICE = "Delete data, add memory or raise limits.maxStateBytes";

function warn(subject: string, bytes: number, maxBytes: number): Problem[] {
  return bytes < maxBytes * WARNING_RATIO ? [] : [{
    code: "stateNearQuota",
    message:
      `${subject} ${bytes} bytes, and the quota is ${maxBytes}, at which commands that add data fail. ${ADVICE}`,
  }];
}
