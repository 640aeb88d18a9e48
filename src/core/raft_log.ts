/**
 * The log of one member: its entries, and how far they are durable, committed
 * and applied.
 *
 * @module
 */
import { assertInvariant, assertOrder, InvariantError } from "./invariant.ts";
import type { Load, RestoredState } from "./ready.ts";
import { type Slice, Tail } from "./tail.ts";
import { TermRuns } from "./term_runs.ts";
import { TermStarts } from "./term_starts.ts";
import {
  type ConfChange,
  type ConfState,
  type Entry,
  entryBytes,
  type EntryId,
  type LogIndex,
  type SnapshotMeta,
} from "./types.ts";

/** Limits of the log; see `CoreConfig`. */
export interface RaftLogLimits {
  readonly maxTailBytes: number;
  readonly maxCommittedBytes: number;
  readonly asyncStorageWrites: boolean;
}

/** A write that was handed out and is not yet durable. */
interface OutstandingWrite {
  readonly number: number;
  /** First index of the written entries; `Infinity` if there are none. */
  readonly firstIndex: LogIndex;
  /** Last index of the written entries; 0 if there are none. */
  readonly lastIndex: LogIndex;
}

/** A batch of committed entries that is being applied. */
interface Applying {
  readonly lastIndex: LogIndex;
  readonly bytes: number;
}

/** `compacted`: the log no longer has the entries. `evicted`: storage has them. */
export type Unavailable = "compacted" | "evicted";

/**
 * The log of one member.
 *
 * Invariants: `snapshotIndex <= appliedIndex <= applyingIndex <= commitIndex <=
 * lastIndex` and `stableIndex <= writtenIndex <=
 * lastIndex`. `applyingIndex` is at most `stableIndex`, or at most `writtenIndex`
 * if writes are synchronous.
 */
export class RaftLog {
  /** Terms of all entries in the log. */
  readonly runs: TermRuns;
  readonly termStarts: TermStarts;
  /** The newest entries. All entries that are not yet durable are in it. */
  readonly tail: Tail;
  /**
   * The latest snapshot. At index 0, it contains only the bootstrap
   * configuration.
   */
  snapshot: SnapshotMeta;
  /**
   * The bootstrap configuration of the group; `null` if a snapshot replaced it.
   */
  bootstrapConf: ConfState | null;
  /** A bootstrap configuration that the next Ready will contain. */
  pendingBootstrapConf: ConfState | undefined = undefined;
  /** A received snapshot that the next Ready will contain. */
  pendingSnapshot: SnapshotMeta | undefined;
  /** True until the state machine is restored from a received snapshot. */
  isRestoring = false;
  /** Highest index known to be committed; never decreases. */
  commitIndex: LogIndex;
  /** Entries up to this index are durable on this member. */
  stableIndex: LogIndex;
  /** Entries up to this index were handed out to be written. */
  writtenIndex: LogIndex;
  /** Entries up to this index were handed out to be applied. */
  applyingIndex: LogIndex;
  /** Entries up to this index are applied. */
  appliedIndex: LogIndex;
  /**
   * Entries from this index on were in memory at startup, so their types are
   * known. Earlier entries may contain membership changes that are not yet
   * applied.
   */
  readonly knownFrom: LogIndex;
  /** Index of the newest known membership change; 0 for none. */
  lastConfIndex: LogIndex = 0;
  /**
   * Index of the latest known mid-term no-op entry; 0 for none. Leaders append
   * one to prove that a quorum knows of a removal (see `removal.ts`).
   */
  lastProofIndex: LogIndex = 0;
  /** Known membership changes above `appliedIndex`; ascending. */
  #confIndexes: LogIndex[] = [];
  /** Pending writes, in order. */
  #writes: OutstandingWrite[] = [];
  /** Batches of entries that are being applied, in order. */
  #applying: Applying[] = [];
  #applyingBytes = 0;
  /** Entries read from storage to be applied, from `applyingIndex + 1` on. */
  #loaded: readonly Entry[] = [];
  /** Id of the pending {@linkcode Load} of entries to apply; 0 for none. */
  #loadId = 0;
  readonly #limits: RaftLogLimits;

  constructor(restored: RestoredState, limits: RaftLogLimits) {
    this.#limits = limits;
    const { firstIndex, lastIndex, prevTerm, hardState } = restored;
    this.runs = new TermRuns(
      { term: prevTerm, index: firstIndex - 1 },
      lastIndex,
      restored.termRuns,
    );
    this.termStarts = new TermStarts(restored);
    const tailFirst = restored.tail[0]?.index ?? lastIndex + 1;
    this.tail = new Tail(tailFirst, restored.tail);
    this.snapshot = restored.snapshot;
    const { conf, index } = restored.snapshot;
    this.bootstrapConf = index === 0 && conf.voters.length > 0 ? conf : null;
    this.stableIndex = lastIndex;
    this.writtenIndex = lastIndex;
    this.appliedIndex = restored.appliedIndex;
    this.applyingIndex = restored.appliedIndex;
    // The stored commit index is only a hint. It may be above the last entry if
    // this member has lost entries that it had not acknowledged (H55).
    this.commitIndex = Math.max(
      Math.min(hardState.commit, lastIndex),
      restored.appliedIndex,
    );
    this.knownFrom = tailFirst;
    for (const entry of restored.tail) {
      if (entry.type === "confChange" && entry.index > this.appliedIndex) {
        this.#confIndexes.push(entry.index);
      }
      this.#noteProof(entry);
    }
    this.lastConfIndex = this.#confIndexes.at(-1) ?? 0;
    // Storage may have returned more entries than the limit allows.
    this.evict();
    this.check();
  }

  /** Index of the first entry in the log. */
  get firstIndex(): LogIndex {
    return this.runs.prev.index + 1;
  }

  /** Index of the last entry; `firstIndex - 1` for an empty log. */
  get lastIndex(): LogIndex {
    return this.runs.lastIndex;
  }

  /** Term and index of the last entry; `runs.prev` if the log is empty. */
  get lastId(): EntryId {
    return { term: this.runs.lastTerm, index: this.runs.lastIndex };
  }

  /** Returns true if the log has an entry with this term and index. */
  matches(id: EntryId): boolean {
    return this.runs.termAt(id.index) === id.term;
  }

  /**
   * Returns true if a log that ends with `id` is at least as up to date as this
   * log (§3.6.1).
   */
  isUpToDate(id: EntryId): boolean {
    const lastTerm = this.runs.lastTerm;
    return id.term > lastTerm ||
      (id.term === lastTerm && id.index >= this.runs.lastIndex);
  }

  append(entry: Entry): void {
    this.termStarts.append(entry, this.runs.lastTerm);
    this.runs.append(entry.index, entry.term);
    this.tail.push(entry);
    this.#noteProof(entry);
    if (entry.type !== "confChange") return;
    this.#confIndexes.push(entry.index);
    this.lastConfIndex = entry.index;
  }

  /**
   * Adds a leader's entries after `prev`. Entries that the log already has are
   * skipped. The log is truncated only at the first entry that differs, so a
   * late, shorter message removes nothing (H23).
   *
   * @returns The last index up to which the log equals the leader's, or
   * `undefined` if `prev` is not in the log.
   * @throws {InvariantError} If a committed entry differs.
   */
  maybeAppend(prev: EntryId, entries: readonly Entry[]): LogIndex | undefined {
    if (!this.matches(prev)) return undefined;
    let i = 0;
    for (; i < entries.length; i++) {
      const entry = entries[i];
      if (entry === undefined || !this.matches(entry)) break;
    }
    const first = entries[i];
    if (first !== undefined) {
      if (first.index <= this.lastIndex) this.#truncate(first.index);
      for (; i < entries.length; i++) {
        const entry = entries[i];
        if (entry !== undefined) this.append(entry);
      }
    }
    return prev.index + entries.length;
  }

  /**
   * Raises the commit index.
   *
   * @returns True if the commit index moved.
   */
  commitTo(index: LogIndex): boolean {
    if (index <= this.commitIndex) return false;
    if (index > this.lastIndex) {
      throw new InvariantError(
        `commit index ${index} is above the last entry ${this.lastIndex}`,
      );
    }
    this.commitIndex = index;
    return true;
  }

  /**
   * Returns the entries from `from` on, up to `maxBytes`, or the reason why
   * they are not in memory.
   */
  entriesFrom(from: LogIndex, maxBytes: number): Slice | Unavailable {
    if (from < this.firstIndex) return "compacted";
    if (from < this.tail.firstIndex) return "evicted";
    return this.tail.slice(from, this.lastIndex, maxBytes);
  }

  /** Whether there are entries or a snapshot to write. */
  get hasUnwritten(): boolean {
    return this.writtenIndex < this.lastIndex ||
      this.pendingSnapshot !== undefined;
  }

  /** Returns the entries to write as part of the Ready with this number. */
  takeUnwritten(number: number): readonly Entry[] {
    const from = this.writtenIndex + 1;
    const { entries } = this.tail.slice(from, this.lastIndex, Infinity);
    assertInvariant(
      this.writtenIndex + entries.length === this.lastIndex,
      "a write does not contain all unwritten entries",
    );
    assertOrder(
      (this.#writes.at(-1)?.number ?? 0) + 1,
      number,
      "number of the previous write + 1 <= number of the next one",
    );
    this.writtenIndex = this.lastIndex;
    this.#writes.push({
      number,
      firstIndex: entries.length > 0 ? from : Infinity,
      lastIndex: entries.length > 0 ? this.lastIndex : 0,
    });
    return entries;
  }

  /**
   * Called when the write with this number and all earlier ones are durable. An
   * entry counts as durable only if no later write replaces it: an old write
   * says nothing about a new entry at the same index (H38).
   */
  persisted(number: number): void {
    let durable = this.stableIndex;
    let done = 0;
    for (const write of this.#writes) {
      if (write.number > number) break;
      if (write.lastIndex > 0) durable = write.lastIndex;
      done++;
    }
    if (done === 0) return;
    this.#writes = this.#writes.slice(done);
    let limit = this.writtenIndex;
    for (const write of this.#writes) {
      limit = Math.min(limit, write.firstIndex - 1);
    }
    this.stableIndex = Math.max(this.stableIndex, Math.min(durable, limit));
    this.evict();
  }

  /**
   * Last index that may be handed out to be applied. Entries must be durable on
   * this member before they are applied (H46).
   */
  get #applicable(): LogIndex {
    return this.#limits.asyncStorageWrites
      ? Math.min(this.commitIndex, this.stableIndex)
      : this.commitIndex;
  }

  /** Whether {@linkcode takeCommitted} would return entries. */
  get hasCommitted(): boolean {
    return this.applyingIndex < this.#applicable &&
      this.#applyingBytes < this.#maxApplyingBytes &&
      this.pendingSnapshot === undefined &&
      (this.#loaded.length > 0 ||
        this.applyingIndex + 1 >= this.tail.firstIndex);
  }

  get #maxApplyingBytes(): number {
    return Math.max(this.#limits.maxCommittedBytes, 1);
  }

  /** Returns the next batch of committed entries to apply. */
  takeCommitted(): readonly Entry[] {
    if (!this.hasCommitted) return [];
    const page = this.#loaded.length > 0 ? this.#takeLoaded() : this.tail.slice(
      this.applyingIndex + 1,
      this.#applicable,
      this.#limits.maxCommittedBytes,
    );
    this.applyingIndex += page.entries.length;
    this.#applying.push({ lastIndex: this.applyingIndex, bytes: page.bytes });
    this.#applyingBytes += page.bytes;
    assertInvariant(
      page.entries.at(-1)?.index === this.applyingIndex,
      "committed entries were not handed out in order",
    );
    assertOrder(
      this.applyingIndex,
      this.#applicable,
      "applyingIndex <= last applicable index",
    );
    return page.entries;
  }

  #takeLoaded(): Slice {
    const entries = this.#loaded;
    this.#loaded = [];
    let bytes = 0;
    for (const entry of entries) bytes += entryBytes(entry);
    return { entries, bytes };
  }

  /**
   * Returns the {@linkcode Load} for the next entries to apply, and marks it as
   * pending.
   */
  takeApplyLoad(id: number): Load {
    this.#loadId = id;
    return {
      id,
      purpose: "apply",
      from: this.applyingIndex + 1,
      through: Math.min(this.#applicable, this.tail.firstIndex - 1),
      maxBytes: this.#limits.maxCommittedBytes,
    };
  }

  /** Whether entries must be read from storage to continue applying. */
  get needsApplyLoad(): boolean {
    return this.#loadId === 0 && this.#loaded.length === 0 &&
      this.applyingIndex < this.#applicable &&
      this.applyingIndex + 1 < this.tail.firstIndex &&
      this.#applyingBytes < this.#maxApplyingBytes;
  }

  /**
   * Queues loaded entries to be applied, unless the load is outdated.
   *
   * @throws {InvariantError} If the entries do not match the log (H60).
   */
  applyLoaded(load: Load, entries: readonly Entry[]): void {
    if (load.id !== this.#loadId) return;
    this.#loadId = 0;
    if (load.from !== this.applyingIndex + 1) return;
    this.assertOwn(load, entries);
    for (const entry of entries) {
      if (entry.type === "confChange" && entry.index < this.knownFrom) {
        this.#confIndexes.push(entry.index);
      }
    }
    this.#confIndexes.sort((a, b) => a - b);
    const newest = this.#confIndexes.at(-1) ?? 0;
    this.lastConfIndex = Math.max(this.lastConfIndex, newest);
    this.#loaded = entries;
  }

  /** 0 if no load of entries to apply is pending. */
  get applyLoadId(): number {
    return this.#loadId;
  }

  /** Called when a load has failed. The entries can be requested again. */
  applyLoadFailed(load: Load): void {
    if (load.id === this.#loadId) this.#loadId = 0;
  }

  /**
   * Asserts that the entries from storage are those that the load requested.
   */
  assertOwn(load: Load, entries: readonly Entry[]): void {
    let index = load.from;
    for (const entry of entries) {
      if (
        entry.index !== index || index > load.through || !this.matches(entry)
      ) {
        throw new InvariantError(
          `storage returned entry ${entry.index} of term ${entry.term}, expected entry ${index}`,
        );
      }
      index++;
    }
    assertInvariant(entries.length > 0, "storage returned no entries");
  }

  /** Called when everything up to `index` is applied. */
  applied(index: LogIndex): void {
    if (index > this.applyingIndex) {
      throw new InvariantError(
        `entry ${index} was reported as applied, but only entries up to ${this.applyingIndex} were handed out`,
      );
    }
    if (index >= this.snapshot.index) this.isRestoring = false;
    if (index <= this.appliedIndex) return;
    this.appliedIndex = index;
    while ((this.#applying[0]?.lastIndex ?? Infinity) <= index) {
      this.#applyingBytes -= this.#applying.shift()?.bytes ?? 0;
    }
    assertOrder(0, this.#applyingBytes, "0 <= bytes being applied");
    while ((this.#confIndexes[0] ?? Infinity) <= index) {
      this.#confIndexes.shift();
    }
    this.evict();
  }

  /**
   * Whether there may be a committed membership change that this member has not
   * applied. If so, the member must not campaign (H77).
   */
  get mayHoldUnappliedConf(): boolean {
    const hidden = Math.min(this.knownFrom - 1, this.commitIndex);
    return this.appliedIndex < hidden ||
      (this.#confIndexes[0] ?? Infinity) <= this.commitIndex;
  }

  /**
   * Whether the log has a membership change, committed or uncommitted, that
   * this member has not applied. `null` if this is unknown because stored
   * entries were not read yet.
   */
  get holdsUnappliedConf(): boolean | null {
    if (this.#confIndexes.length > 0) return true;
    return this.appliedIndex < this.knownFrom - 1 ? null : false;
  }

  /** The membership changes in memory that may be uncommitted, oldest first. */
  get uncommittedChanges(): readonly ConfChange[] {
    return this.#confIndexes.flatMap((index) => {
      const entry = this.tail.at(index);
      const isOpen = index > this.commitIndex && entry?.type === "confChange";
      return isOpen ? [entry.change] : [];
    });
  }

  /** Sets the bootstrap configuration of an empty log. */
  bootstrap(conf: ConfState): void {
    assertInvariant(
      this.lastIndex === 0,
      "cannot set a bootstrap configuration: the log has entries",
    );
    this.snapshot = { index: 0, term: 0, conf };
    this.bootstrapConf = conf;
    this.pendingBootstrapConf = conf;
  }

  /** Replaces the log with a received snapshot. */
  restore(snapshot: SnapshotMeta): void {
    assertOrder(
      this.commitIndex + 1,
      snapshot.index,
      "commitIndex + 1 <= index of a restored snapshot",
    );
    this.bootstrapConf = null;
    this.pendingBootstrapConf = undefined;
    this.runs.reset(snapshot);
    this.termStarts.truncate(this.commitIndex + 1);
    this.tail.reset(snapshot.index + 1);
    this.snapshot = snapshot;
    this.pendingSnapshot = snapshot;
    this.isRestoring = true;
    this.commitIndex = snapshot.index;
    this.writtenIndex = snapshot.index;
    this.stableIndex = snapshot.index;
    this.applyingIndex = snapshot.index;
    this.appliedIndex = snapshot.index;
    this.#confIndexes = [];
    this.lastProofIndex = 0;
    this.#applying = [];
    this.#applyingBytes = 0;
    this.#loaded = [];
    this.#loadId = 0;
  }

  /** Removes entries that are covered by a newer local snapshot. */
  compact(snapshot: SnapshotMeta, through: LogIndex): void {
    assertOrder(through, snapshot.index, "compacted index <= snapshot index");
    assertOrder(
      snapshot.index,
      this.appliedIndex,
      "snapshot index <= appliedIndex",
    );
    this.snapshot = snapshot;
    if (through < this.firstIndex) return;
    this.runs.compact(through);
    this.tail.evict(through, 0);
  }

  /** Verifies the terms and the order of the indexes. */
  check(): void {
    this.runs.check();
    this.assertIndexes();
    assertOrder(
      this.applyingIndex,
      this.#limits.asyncStorageWrites ? this.stableIndex : this.writtenIndex,
      "applyingIndex <= last stored index",
    );
  }

  /** Asserts the order of the indexes, in constant time. */
  assertIndexes(): void {
    const { appliedIndex, applyingIndex, commitIndex, lastIndex } = this;
    const { snapshot, stableIndex, tail, writtenIndex } = this;
    assertOrder(
      this.firstIndex - 1,
      snapshot.index,
      "firstIndex - 1 <= snapshotIndex",
    );
    assertOrder(snapshot.index, appliedIndex, "snapshotIndex <= appliedIndex");
    assertOrder(appliedIndex, applyingIndex, "appliedIndex <= applyingIndex");
    assertOrder(applyingIndex, commitIndex, "applyingIndex <= commitIndex");
    assertOrder(commitIndex, lastIndex, "commitIndex <= lastIndex");
    assertOrder(stableIndex, writtenIndex, "stableIndex <= writtenIndex");
    assertOrder(writtenIndex, lastIndex, "writtenIndex <= lastIndex");
    assertOrder(
      tail.firstIndex,
      stableIndex + 1,
      "first index in memory <= stableIndex + 1",
    );
    assertInvariant(
      tail.lastIndex === lastIndex,
      "the entries in memory do not end at lastIndex",
    );
  }

  #truncate(from: LogIndex): void {
    if (from <= this.commitIndex) {
      throw new InvariantError(
        `entry ${from} conflicts with a committed entry (commit index ${this.commitIndex})`,
      );
    }
    this.runs.truncate(from);
    this.termStarts.truncate(from);
    this.tail.truncate(from);
    this.stableIndex = Math.min(this.stableIndex, from - 1);
    this.writtenIndex = Math.min(this.writtenIndex, from - 1);
    while ((this.#confIndexes.at(-1) ?? 0) >= from) this.#confIndexes.pop();
    if (this.lastConfIndex >= from) {
      this.lastConfIndex = this.#confIndexes.at(-1) ?? 0;
    }
    if (this.lastProofIndex >= from) this.lastProofIndex = 0;
  }

  #noteProof({ index, term, type }: Entry): void {
    if (type !== "noop" || this.runs.termAt(index - 1) !== term) return;
    this.lastProofIndex = index;
  }

  /**
   * Removes old entries from memory. Entries stay until they are durable and
   * committed.
   */
  evict(maxBytes: number = this.#limits.maxTailBytes): void {
    this.tail.evict(
      Math.min(this.commitIndex, this.stableIndex),
      maxBytes,
    );
  }
}
