/**
 * The content of the key-value machine: keys, values and revisions, and the
 * latest changes.
 *
 * @module
 */
import { hashInteger } from "../../codec/hash.ts";
import { KV_LIMITS } from "./limits.ts";
import type { KvLeaseId, KvWatcher } from "./queries.ts";
import {
  type KeyEntry,
  RecordTree,
  type TreeCapture,
} from "../tree/record_tree.ts";
import {
  type KeyData,
  LONG_VALUE_BYTES,
  StoredValue,
} from "../tree/records.ts";
import { bisect } from "../../util/search.ts";

/** Approximate memory that a key needs besides its text and its value. */
const KEY_BYTES = 100;
/**
 * Approximate overhead of a change in the history, with its replaced record.
 */
const CHANGE_BYTES = 200;

/**
 * A put or delete of one key. The history holds thousands of these, so to
 * reduce GC pressure a change stores only each record's buffer and offset, and
 * creates `StoredValue` objects on demand.
 */
export class Change {
  readonly revision: number;
  readonly sortKey: string;
  readonly #oldView: DataView<ArrayBuffer> | undefined;
  readonly #oldAt: number;
  readonly #oldLongValue: Uint8Array<ArrayBuffer> | undefined;
  readonly #newView: DataView<ArrayBuffer> | undefined;
  readonly #newAt: number;
  readonly #newLongValue: Uint8Array<ArrayBuffer> | undefined;

  /** Creates a change. If `after` is undefined, the change removes the key. */
  constructor(
    revision: number,
    sortKey: string,
    before?: StoredValue,
    after?: StoredValue,
  ) {
    this.revision = revision;
    this.sortKey = sortKey;
    this.#oldView = before?.view;
    this.#oldAt = before?.at ?? 0;
    this.#oldLongValue = before?.longValue;
    this.#newView = after?.view;
    this.#newAt = after?.at ?? 0;
    this.#newLongValue = after?.longValue;
  }

  /** The replaced data, or `undefined` if the key did not exist. */
  get before(): StoredValue | undefined {
    return this.#oldView &&
      new StoredValue(this.#oldView, this.#oldAt, this.#oldLongValue);
  }

  /** The new data, or `undefined` if the key was removed. */
  get after(): StoredValue | undefined {
    return this.#newView &&
      new StoredValue(this.#newView, this.#newAt, this.#newLongValue);
  }
}

/**
 * How much history a store keeps. The limits are replicated state, because they
 * determine whether a transaction's historical read succeeds.
 */
export interface HistoryLimits {
  /**
   * Number of changes to keep. Compaction starts at twice this number. With
   * `Infinity`, only clients compact.
   */
  readonly changes: number;
  /**
   * Maximum total size of the replaced and deleted values in the history, in
   * bytes. Takes precedence over `changes`.
   */
  readonly bytes: number;
}

/** A point-in-time view of a store. */
export interface StoreCapture {
  readonly limits: HistoryLimits;
  readonly revision: number;
  /** The oldest revision in the history. */
  readonly oldest: number;
  readonly digest: number;
  /** Number of keys now. */
  readonly size: number;
  /** The keys at revision `oldest`, ascending by sort key. */
  entries(): Iterable<KeyEntry>;
  /** All changes after `oldest`. */
  readonly changes: readonly Change[];
}

/**
 * The store uses sort keys; see `key_order.ts`.
 *
 * `put` and `delete` write at the next revision, which {@linkcode RevisionStore.commit}
 * finalizes. All changes of a command thus share one revision, and a command
 * that changes nothing consumes none.
 */
export class RevisionStore {
  limits: HistoryLimits = {
    changes: KV_LIMITS.historyChanges,
    bytes: KV_LIMITS.maxHistoryBytes,
  };
  readonly #records = new RecordTree();
  /** The last assigned revision. */
  #revision: number;
  /** Order-independent sum of all record hashes, modulo 2^32. */
  #digest = 0;
  /** See {@linkcode RevisionStore.bytes}. */
  #bytes = 0;
  /** The changes after `#oldest`, in order. */
  #changes: Change[] = [];
  /**
   * Compacted changes up to `#oldest`, in order, retained for watches. See
   * {@linkcode RevisionStore.forget}.
   */
  #removed: Change[] = [];
  /** Size of all values that `#changes` replaced or removed, in bytes. */
  #oldBytes = 0;
  /** Approximate memory that `#changes` needs besides these values. */
  #changeBytes = 0;
  /** The oldest revision that can be read. */
  #oldest: number;
  /**
   * The history is complete after this revision. Equals `#oldest`, or
   * `#oldest - 1` if that revision was skipped and so has no changes.
   */
  #knownAfter: number;

  /**
   * Creates an empty store that has already used the revisions up to
   * `revision`.
   */
  constructor(revision = 0) {
    this.#revision = revision;
    this.#oldest = revision;
    this.#knownAfter = revision;
  }

  /** The last assigned revision. */
  get revision(): number {
    return this.#revision;
  }

  /** Like `revision`, but includes the changes of the current command. */
  get latest(): number {
    return this.#changes.at(-1)?.revision ?? this.#revision;
  }

  /** The oldest revision that can be read. */
  get oldest(): number {
    return this.#oldest;
  }

  /** Number of keys. */
  get size(): number {
    return this.#records.size;
  }

  /**
   * Approximate size of the current keys and values in memory, in bytes. The
   * history is included unless it has a limit of its own.
   */
  get bytes(): number {
    return this.limits.changes === Infinity
      ? this.#bytes + this.#oldBytes + this.#changeBytes
      : this.#bytes;
  }

  /** Approximate size of the history that {@linkcode bytes} leaves out. */
  get historyBytes(): number {
    return this.#bytes + this.#oldBytes + this.#changeBytes - this.bytes;
  }

  /** A digest of the current content, without the history. O(1). */
  get digest(): number {
    return hashInteger(this.#revision, this.#digest >>> 0);
  }

  /** Returns the stored data of a key. O(log n). */
  get(sortKey: string): StoredValue | undefined {
    return this.#records.get(sortKey);
  }

  /**
   * Returns the data that a key had at a revision of the history. O(changes
   * since then).
   */
  getAt(sortKey: string, revision: number): StoredValue | undefined {
    let found = this.#records.get(sortKey);
    for (let at = this.#changes.length - 1; at >= 0; at--) {
      const change = this.#changes[at];
      if (change === undefined || change.revision <= revision) break;
      if (change.sortKey === sortKey) found = change.before;
    }
    return found;
  }

  /**
   * Returns the keys from `sortKey` on, in order, as they were at a revision of
   * the history. The store must not change during the iteration.
   */
  from(
    sortKey: string,
    revision: number = this.latest,
  ): Iterable<KeyEntry> {
    const current = this.#records.from(sortKey);
    return revision === this.latest
      ? current
      : undo(current, this.changesAfter(revision), { from: sortKey, revision });
  }

  /** Returns the number of keys below `sortKey` now. O(log n). */
  rank(sortKey: string): number {
    return this.#records.rank(sortKey);
  }

  /** Returns the changes after a revision of the history, in order. */
  changesAfter(revision: number): Change[] {
    return after(this.#changes, revision);
  }

  /**
   * Like `changesAfter`, but includes the compacted changes retained for
   * watches. Returns `null` if any are missing.
   */
  unreadAfter(revision: number): Change[] | null {
    if (revision >= this.#knownAfter) return this.changesAfter(revision);
    const [first] = this.#removed;
    return first !== undefined && revision >= first.revision - 1
      ? after(this.#removed, revision).concat(this.#changes)
      : null;
  }

  /**
   * Frees compacted changes, unless a watch has yet to read them. The next
   * compaction frees them regardless, so a stalled watch cannot pin much
   * memory.
   *
   * @param oldest The oldest revision before the latest commands.
   */
  forget(oldest: number, watchers: ReadonlySet<KvWatcher>): void {
    if (this.#removed.length === 0) return;
    if (this.#oldest > oldest) this.dropCompacted(oldest);
    if (!this.hasUnread(this.#oldest, watchers)) this.#removed = [];
  }

  /** Returns true if a watch can still read compacted changes up to `revision`. */
  hasUnread(revision: number, watchers: ReadonlySet<KvWatcher>): boolean {
    const from = (this.#removed[0]?.revision ?? Infinity) - 1;
    for (const { last } of watchers) {
      if (last >= from && last < revision) return true;
    }
    return false;
  }

  /** Frees the compacted changes up to `revision`, even if they are unread. */
  dropCompacted(revision: number): void {
    this.#removed = after(this.#removed, revision);
  }

  /**
   * Stores a copy of a value at the next revision. Returns the replaced data.
   * O(log n).
   */
  put(
    sortKey: string,
    value: Uint8Array,
    lease: KvLeaseId,
  ): StoredValue | undefined {
    const revision = this.#revision + 1;
    const { after, before } = this.#records.put(sortKey, value, (before) => ({
      revision,
      created: before?.created ?? revision,
      version: (before?.version ?? 0) + 1,
      lease,
    }));
    this.#count(sortKey, before, after);
    this.#record(new Change(revision, sortKey, before, after));
    return before;
  }

  /**
   * Removes a key at the next revision. Returns the removed data, or
   * `undefined` if the key does not exist. O(log n).
   */
  delete(sortKey: string): StoredValue | undefined {
    const before = this.#records.delete(sortKey);
    if (before === undefined) return undefined;
    this.#count(sortKey, before, undefined);
    const revision = this.#revision + 1;
    this.#record(new Change(revision, sortKey, before));
    return before;
  }

  /** Ends a command, advancing the revision if it changed anything. */
  commit(): void {
    this.#revision = this.latest;
  }

  /**
   * Compacts whole revisions if the history exceeds a limit. Call only between
   * commands.
   */
  trim(): void {
    const { bytes, changes } = this.limits;
    const { length } = this.#changes;
    if (length > 2 * changes) {
      const first = this.#changes[length - changes];
      if (first !== undefined) this.compact(first.revision - 1);
    }
    // Trim to half the limit, to amortize the cost.
    if (this.#oldBytes > bytes) this.#trimBytes(bytes / 2);
  }

  /**
   * Removes the oldest revisions from the history until its replaced values
   * have at most `bytes` bytes. Keeps the newest revision.
   */
  #trimBytes(bytes: number): void {
    const newest = this.latest;
    let left = this.#oldBytes;
    let last = this.#oldest;
    for (const change of this.#changes) {
      const { revision } = change;
      if (revision > last && (left <= bytes || revision === newest)) break;
      last = revision;
      left -= replacedBytes(change);
    }
    this.compact(last);
  }

  /** Removes the history before `revision`. */
  compact(revision: number): void {
    if (revision <= this.#oldest) return;
    const changes = this.#changes;
    // Replace the array instead of mutating it, because snapshots may still
    // read it.
    this.#changes = this.changesAfter(revision);
    const removed = changes.slice(0, changes.length - this.#changes.length);
    this.#removed = this.#removed.concat(removed);
    for (const change of removed) this.#countChange(change, -1);
    this.#oldest = revision;
    this.#knownAfter = revision;
  }

  /**
   * Skips the next `count` revisions. Removes the history, because it would
   * have a gap.
   */
  skip(count: number): void {
    this.#revision += count;
    this.compact(this.#revision);
    this.#knownAfter = this.#revision - 1;
    this.#removed = [];
  }

  /**
   * Adds a key from a snapshot, with a copy of its value. Call this method only
   * before the first change. O(log n).
   */
  restore(sortKey: string, value: Uint8Array, data: KeyData): void {
    const { after, before } = this.#records.put(sortKey, value, () => data);
    this.#count(sortKey, before, after);
  }

  /** Captures the current keys without the history. */
  captureKeys(): TreeCapture {
    return this.#records.capture();
  }

  /** Captures the current content and the history. */
  capture(): StoreCapture {
    const values = this.#records.capture();
    const changes = this.#changes.slice();
    const oldest = this.#oldest;
    return {
      limits: this.limits,
      revision: this.#revision,
      oldest,
      digest: this.digest,
      size: values.size,
      entries: () =>
        undo(values.entries(), changes, { from: "", revision: oldest }),
      changes,
    };
  }

  #record(change: Change): void {
    this.#changes.push(change);
    this.#countChange(change, 1);
  }

  #countChange(change: Change, sign: 1 | -1): void {
    this.#oldBytes += sign * replacedBytes(change);
    this.#changeBytes += sign * (CHANGE_BYTES + change.sortKey.length);
  }

  #count(sortKey: string, before?: StoredValue, after?: StoredValue): void {
    this.#digest = (this.#digest + (after?.hash ?? 0) - (before?.hash ?? 0)) |
      0;
    this.#bytes += entryBytes(sortKey, after) - entryBytes(sortKey, before);
  }
}

/** Returns the changes after a revision. */
function after(changes: readonly Change[], revision: number): Change[] {
  return changes.slice(
    bisect(changes, (change) => change.revision <= revision),
  );
}

function replacedBytes(change: Change): number {
  return change.before?.length ?? 0;
}

function entryBytes(sortKey: string, stored: StoredValue | undefined): number {
  if (stored === undefined) return 0;
  const extra = stored.longValue === undefined ? 0 : LONG_VALUE_BYTES;
  return KEY_BYTES + sortKey.length + stored.length + extra;
}

/**
 * Yields the entries as they were at `revision`, starting at key `from`.
 * `current` contains the present entries, starting at the same key. `changes`
 * contains all changes after `revision`.
 */
function* undo(
  current: Iterable<KeyEntry>,
  changes: readonly Change[],
  { from, revision }: { readonly from: string; readonly revision: number },
): Generator<KeyEntry, void, undefined> {
  // A key's value at `revision` is the one replaced by its first later change.
  const earlier: KeyEntry[] = [];
  for (const { before, sortKey } of changes) {
    const isEarlier = before !== undefined && before.revision <= revision;
    if (isEarlier && sortKey >= from) earlier.push([sortKey, before]);
  }
  earlier.sort(([left], [right]) => left < right ? -1 : 1);
  let next = 0;
  for (const entry of current) {
    for (;;) {
      const other = earlier[next];
      if (other === undefined || other[0] > entry[0]) break;
      yield other;
      next++;
    }
    if (entry[1].revision <= revision) yield entry;
  }
  yield* earlier.slice(next);
}
