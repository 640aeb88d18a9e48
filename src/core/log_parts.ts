/**
 * The parts of a log that are always in memory: the newest entries, and the
 * terms of all entries.
 *
 * @module
 */
import type { StateVisitor } from "./state_dump.ts";
import { assertInvariant, InvariantError } from "./invariant.ts";
import {
  type Entry,
  entryBytes,
  type EntryId,
  type LogIndex,
  type Term,
  type TermRun,
} from "./types.ts";

/**
 * `Tail` shortens its array when more than this many slots at the front are
 * unused.
 */
const MAX_DEAD_SLOTS = 1_024;

/** Contiguous entries and their total size. */
export interface Slice {
  readonly entries: readonly Entry[];
  /** Sum of `entryBytes` of all `entries`. */
  readonly bytes: number;
}

const EMPTY_SLICE: Slice = { entries: [], bytes: 0 };

/**
 * The newest entries of the log, up to its last index. New entries are appended
 * at the end, conflicting entries are removed from the end, and old entries are
 * removed from the front.
 */
export class Tail {
  /** Index of the oldest entry in memory; `lastIndex + 1` if there is none. */
  firstIndex: LogIndex;
  /** Slot i holds the entry `firstIndex + i - #head`. */
  #slots: (Entry | undefined)[];
  /** Number of unused slots at the front. */
  #head = 0;
  /** Sum of `entryBytes` of all entries in memory. */
  #bytes = 0;
  /**
   * The last result of `slice`. Followers that need the same entries get the
   * same array, so that it is copied and encoded only once. Reset by
   * `truncate`.
   */
  #lastSlice: Slice = EMPTY_SLICE;

  constructor(firstIndex: LogIndex, entries: readonly Entry[]) {
    this.firstIndex = firstIndex;
    this.#slots = [];
    for (const entry of entries) this.push(entry);
  }

  /** Total size of the entries in memory. */
  get bytes(): number {
    return this.#bytes;
  }

  /** The entries in memory, from `firstIndex` on. */
  get entries(): Entry[] {
    return this.#slots.slice(this.#head) as Entry[];
  }

  /** Index of the newest entry; `firstIndex - 1` if there is none. */
  get lastIndex(): LogIndex {
    return this.firstIndex + this.#slots.length - this.#head - 1;
  }

  /** Appends an entry. */
  push(entry: Entry): void {
    // Do not use `assertInvariant` here. It would need the message for each
    // entry, and building the message is too slow for this hot code.
    if (entry.index !== this.lastIndex + 1) {
      throw new InvariantError(
        `entry ${entry.index} appended after entry ${this.lastIndex}`,
      );
    }
    this.#slots.push(entry);
    this.#bytes += entryBytes(entry);
  }

  /** Returns the entry at `index`, or `undefined` if it is not in memory. */
  at(index: LogIndex): Entry | undefined {
    if (index < this.firstIndex) return undefined;
    return this.#slots[index - this.firstIndex + this.#head];
  }

  /**
   * Returns the entries from `from` through `through`, up to `maxBytes` in
   * total but at least one. The returned array never changes.
   */
  slice(from: LogIndex, through: LogIndex, maxBytes: number): Slice {
    if (through < from) return EMPTY_SLICE;
    const last = this.#lastSlice;
    if (
      last.entries[0]?.index === from &&
      last.entries.at(-1)?.index === through &&
      last.bytes <= maxBytes
    ) return last;
    const start = from - this.firstIndex + this.#head;
    let end = start;
    let bytes = 0;
    const stop = through - this.firstIndex + this.#head + 1;
    for (; end < stop; end++) {
      const entry = this.#slots[end];
      if (entry === undefined) {
        throw new InvariantError(`entry ${from} is not in the tail`);
      }
      const size = entryBytes(entry);
      if (end > start && bytes + size > maxBytes) break;
      bytes += size;
    }
    const entries = this.#slots.slice(start, end) as Entry[];
    return this.#lastSlice = { entries, bytes };
  }

  /** Removes all entries from index `from` on. */
  truncate(from: LogIndex): void {
    this.#lastSlice = EMPTY_SLICE;
    while (this.#slots.length > this.#head && this.lastIndex >= from) {
      const entry = this.#slots.pop();
      if (entry !== undefined) this.#bytes -= entryBytes(entry);
    }
    if (this.#slots.length === this.#head) this.reset(from);
  }

  /**
   * Removes old entries, up to index `through`, until at most `maxBytes`
   * remain.
   */
  evict(through: LogIndex, maxBytes: number): void {
    while (this.#bytes > maxBytes && this.firstIndex <= through) {
      const entry = this.#slots[this.#head];
      if (entry === undefined) break;
      this.#bytes -= entryBytes(entry);
      this.#slots[this.#head] = undefined;
      this.#head++;
      this.firstIndex++;
    }
    if (this.#head > MAX_DEAD_SLOTS && this.#head * 2 > this.#slots.length) {
      this.#slots = this.#slots.slice(this.#head);
      this.#head = 0;
    }
  }

  /** Removes all entries. The next entry will have index `firstIndex`. */
  reset(firstIndex: LogIndex): void {
    this.#slots = [];
    this.#head = 0;
    this.#bytes = 0;
    this.#lastSlice = EMPTY_SLICE;
    this.firstIndex = firstIndex;
  }
}

/**
 * The term of every log entry. Stores only the first index of each term, not
 * the entries.
 */
export class TermRuns {
  /**
   * The entry before the first one in the log; {0, 0} if the log starts at 1.
   */
  prev: EntryId;
  /** Index of the last entry; `prev.index` for an empty log. */
  lastIndex: LogIndex;
  /** One run per term, ascending. The first run starts at `prev.index + 1`. */
  #runs: TermRun[];

  constructor(prev: EntryId, lastIndex: LogIndex, runs: readonly TermRun[]) {
    this.prev = prev;
    this.lastIndex = lastIndex;
    this.#runs = [...runs];
    this.check();
  }

  /** Term of the last entry, or of `prev` for an empty log. */
  get lastTerm(): Term {
    return this.#runs.at(-1)?.term ?? this.prev.term;
  }

  /**
   * Returns the term of the entry at `index`, or `undefined` if the index is
   * below `prev` or above the last entry (H29).
   */
  termAt(index: LogIndex): Term | undefined {
    if (index > this.lastIndex || index < this.prev.index) return undefined;
    if (index === this.prev.index) return this.prev.term;
    return this.#runs[this.#runAt(index)]?.term;
  }

  /** Records the term of a new last entry. */
  append(index: LogIndex, term: Term): void {
    assertInvariant(
      index === this.lastIndex + 1,
      "term runs: the new entry does not follow the last one",
    );
    const last = this.lastTerm;
    if (term < last) {
      throw new InvariantError(
        `entry ${index} has term ${term}, but the entry before it has term ${last}`,
      );
    }
    if (this.#runs.length === 0 || term > last) {
      this.#runs.push({ term, firstIndex: index });
    }
    this.lastIndex = index;
  }

  /** Removes all entries from index `from` on. */
  truncate(from: LogIndex): void {
    assertInvariant(
      from > this.prev.index,
      "term runs: cannot truncate at an index before the log",
    );
    while ((this.#runs.at(-1)?.firstIndex ?? 0) >= from) this.#runs.pop();
    this.lastIndex = Math.min(this.lastIndex, from - 1);
  }

  /** Removes all entries up to and including `through`. */
  compact(through: LogIndex): void {
    const term = this.termAt(through);
    assertInvariant(
      term !== undefined,
      "term runs: cannot compact up to an index outside of the log",
    );
    if (through === this.prev.index) return;
    const kept = this.#runs.slice(this.#runAt(through));
    if (kept[0] !== undefined) kept[0] = { term, firstIndex: through + 1 };
    if ((kept[1]?.firstIndex ?? this.lastIndex + 1) === through + 1) {
      kept.shift();
    }
    this.#runs = kept;
    this.prev = { term, index: through };
  }

  /** Clears the log, which then continues after the snapshot at `prev`. */
  reset(prev: EntryId): void {
    this.prev = prev;
    this.lastIndex = prev.index;
    this.#runs = [];
  }

  /**
   * Finds the largest index at or below `index` whose term is at most `term`.
   * All later entries up to `index` have higher terms. So a log whose terms are
   * all at most `term` does not contain these entries (thesis §3.5).
   *
   * @returns The index and its term. The term is 0 if the search reached an
   * index whose term this log does not know.
   */
  findConflictByTerm(index: LogIndex, term: Term): EntryId {
    const own = this.termAt(index);
    if (own === undefined) return { index, term: 0 };
    if (own <= term) return { index, term: own };
    let i = this.#runAt(index);
    while (i >= 0 && (this.#runs[i]?.term ?? 0) > term) i--;
    const run = this.#runs[i];
    if (run !== undefined) {
      const next = this.#runs[i + 1]?.firstIndex ?? this.lastIndex + 1;
      return { index: next - 1, term: run.term };
    }
    if (this.prev.term <= term) return this.prev;
    return { index: Math.max(this.prev.index - 1, 0), term: 0 };
  }

  /** Passes the private fields to a visitor. */
  visit(visitor: StateVisitor): void {
    this.#runs = visitor("runs", this.#runs);
  }

  /** A copy of the runs. */
  toArray(): TermRun[] {
    return [...this.#runs];
  }

  /** Verifies the order and the bounds of the runs. */
  check(): void {
    let { term, index } = this.prev;
    let first = true;
    for (const run of this.#runs) {
      assertInvariant(
        first
          ? run.firstIndex === index + 1 && run.term >= term
          : run.firstIndex > index && run.term > term,
        `the run of term ${run.term} from entry ${run.firstIndex} cannot follow term ${term} at entry ${index}`,
      );
      term = run.term;
      index = run.firstIndex;
      first = false;
    }
    assertInvariant(
      this.lastIndex >= index &&
        (this.#runs.length > 0) === (this.lastIndex > this.prev.index),
      "term runs do not cover the log",
    );
  }

  /**
   * Returns the position of the run that contains `index`, or -1 if the index
   * is before all runs.
   */
  #runAt(index: LogIndex): number {
    let low = 0;
    let high = this.#runs.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((this.#runs[middle]?.firstIndex ?? 0) <= index) low = middle + 1;
      else high = middle;
    }
    return low - 1;
  }
}
