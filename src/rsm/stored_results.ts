/**
 * The results in a session table. Their total size is limited, and the oldest
 * results are removed first. The session table still knows the commands whose
 * results were removed. If a client repeats one of these commands, the table
 * refuses it.
 *
 * All members remove the same results at the same log entry (H103). So the
 * removals must not depend on:
 *
 * - **The sizes of batches.** The session table decides about all commands of a
 *   batch before the machine returns the first result. So `StoredResults`
 *   removes the results that an entry drops only after it has stored the
 *   results of all earlier entries.
 * - **Restarts.** A machine with its own disk does not return its results again
 *   when the log is replayed. After a restart, the member has only the results
 *   that control entries in the log contain. So results without a control entry
 *   are counted separately, with the same limit. They never displace results
 *   that other members have.
 *
 * @module
 */
import { copyBytes } from "../util/bytes.ts";
import type { LogIndex } from "../core/types.ts";

/** The stored data of one applied command. */
export interface ResultSlot {
  /**
   * The encoded result. It is `undefined` until the command is applied; only
   * the command's own batch can see this state. It is `null` if the result is
   * unknown, was too large or was removed. A control entry in the log can
   * provide it later.
   */
  bytes: Uint8Array | null | undefined;
  /**
   * Length of `bytes` if the slot is in a {@linkcode ResultList}, otherwise 0.
   * Reading `bytes.length` of an old result would take several times as long,
   * because the array is no longer in the cache of the processor.
   */
  size: number;
  /**
   * Index of the log entry that provided the result: the command or a control
   * entry. 0 if there is no result, or if this member would lose it in a
   * restart.
   */
  storedAt: LogIndex;
  /**
   * Digest of the command. `undefined` if the session table still followed the
   * rules of earlier versions when the command was applied.
   */
  readonly digest: number | undefined;
  /** See `SessionRef`. 0 if the caller chose the sequence. */
  readonly origin: number;
  /** The slot before this one in its {@linkcode ResultList}. */
  older: ResultSlot | undefined;
  /** The slot after this one in its {@linkcode ResultList}. */
  newer: ResultSlot | undefined;
}

/** Returns the slot of a command that is not applied yet. */
export function emptySlot(
  digest: number | undefined,
  origin: number,
): ResultSlot {
  return {
    bytes: undefined,
    size: 0,
    storedAt: 0,
    digest,
    origin,
    older: undefined,
    newer: undefined,
  };
}

/** Describes a result. */
interface StoreOptions {
  /** Index of the command. */
  readonly index: LogIndex;
  /** False if a replay of the log does not return the result again. */
  readonly isReplayable: boolean;
}

/** A change that waits for the results of earlier entries. */
interface Change {
  readonly index: LogIndex;
  /** Slots whose results are removed. */
  readonly dropped: readonly ResultSlot[];
  /** Called after the results were removed. */
  readonly work?: () => void;
}

/** The results of one session table. */
export class StoredResults {
  #maxBytes: number;
  /** Results that every member with the same log has. */
  readonly #logged = new ResultList();
  /** Results that this member would lose in a restart. */
  readonly #unlogged = new ResultList();
  /** In log order. */
  #changes: Change[] = [];
  /** Number of items of `#changes` that were already applied. */
  #changeCount = 0;

  /** Starts without results. */
  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  /**
   * Total size in bytes, without the results that this member would lose in a
   * restart. Equal on all members.
   */
  get bytes(): number {
    return this.#logged.bytes;
  }

  /**
   * Stores the result of the command at `index`. Call it in log order.
   *
   * @param bytes The encoded result, or `null` if it cannot be stored.
   */
  store(
    slot: ResultSlot,
    bytes: Uint8Array | null,
    { index, isReplayable }: StoreOptions,
  ): void {
    this.settle(index);
    // The table may already have dropped this command, because the client has
    // too many results with higher sequences.
    if (slot.bytes !== undefined) return;
    slot.bytes = null;
    if (bytes !== null) this.#add(slot, bytes, isReplayable ? index : 0);
  }

  /**
   * Returns the result in a slot after the entry at `index`, or `null` if there
   * is none. Call it in log order.
   */
  read(slot: ResultSlot, index: LogIndex): Uint8Array | null {
    this.settle(index);
    return slot.bytes ?? null;
  }

  /** Applies the waiting changes of the entries up to `index`. */
  settle(index: LogIndex): void {
    if (this.#changes.length === 0) return;
    for (;;) {
      const change = this.#changes[this.#changeCount];
      if (change === undefined) break;
      if (change.index > index) return;
      this.#changeCount += 1;
      for (const slot of change.dropped) this.#remove(slot);
      change.work?.();
    }
    this.#changes = [];
    this.#changeCount = 0;
  }

  /** Removes the results of slots that the entry at `index` drops. */
  drop(dropped: readonly ResultSlot[], index: LogIndex): void {
    this.#changes.push({ index, dropped });
  }

  /** Stores a result that the control entry at `index` contains. */
  log(slot: ResultSlot, result: Uint8Array, index: LogIndex): void {
    this.#later(index, () => {
      if (slot.storedAt > 0) return;
      const bytes = slot.bytes ?? copyBytes(result);
      this.#remove(slot);
      this.#add(slot, bytes, index);
    });
  }

  /** Changes the limit from the entry at `index` on. */
  setLimit(maxBytes: number, index: LogIndex): void {
    this.#later(index, () => {
      this.#maxBytes = maxBytes;
      this.#shrink(this.#logged);
      this.#shrink(this.#unlogged);
    });
  }

  /**
   * Adds the results of a restored table. Call it once, before all other
   * methods.
   */
  restore(slots: readonly ResultSlot[]): void {
    const inOrder = slots.toSorted((left, right) =>
      left.storedAt - right.storedAt
    );
    for (const slot of inOrder) {
      if (slot.bytes) this.#listOf(slot).add(slot, slot.bytes);
    }
    // Snapshots of earlier versions can exceed the limit.
    this.#shrink(this.#logged);
    this.#shrink(this.#unlogged);
  }

  #later(index: LogIndex, work: () => void): void {
    this.#changes.push({ index, dropped: [], work });
  }

  /** Ignores a result that is larger than the limit, and keeps the others. */
  #add(slot: ResultSlot, bytes: Uint8Array, storedAt: LogIndex): void {
    if (bytes.length > this.#maxBytes) return;
    slot.storedAt = storedAt;
    const list = this.#listOf(slot);
    list.add(slot, bytes);
    this.#shrink(list);
  }

  #remove(slot: ResultSlot): void {
    if (slot.size > 0) this.#listOf(slot).remove(slot);
    slot.bytes = null;
    slot.storedAt = 0;
  }

  #shrink(list: ResultList): void {
    while (list.bytes > this.#maxBytes && list.oldest !== undefined) {
      this.#remove(list.oldest);
    }
  }

  #listOf({ storedAt }: ResultSlot): ResultList {
    return storedAt > 0 ? this.#logged : this.#unlogged;
  }
}

/**
 * A linked list of slots with results, oldest first. The list refers only to
 * slots that it contains, so the memory of removed results can be freed
 * immediately.
 */
class ResultList {
  /** Total size of the results. */
  bytes = 0;
  oldest: ResultSlot | undefined;
  #newest: ResultSlot | undefined;

  /** Puts a result into a slot, and adds the slot as the newest one. */
  add(slot: ResultSlot, bytes: Uint8Array): void {
    slot.bytes = bytes;
    slot.size = bytes.length;
    slot.older = this.#newest;
    if (this.#newest === undefined) this.oldest = slot;
    else this.#newest.newer = slot;
    this.#newest = slot;
    this.bytes += slot.size;
  }

  remove(slot: ResultSlot): void {
    const { older, newer, size } = slot;
    if (older === undefined) this.oldest = newer;
    else older.newer = newer;
    if (newer === undefined) this.#newest = older;
    else newer.older = older;
    slot.older = undefined;
    slot.newer = undefined;
    slot.size = 0;
    this.bytes -= size;
  }
}
