/**
 * The terms of all entries of a log, so that no comparison of logs needs I/O.
 *
 * @module
 */
import { assertInvariant, InvariantError } from "./invariant.ts";
import type { EntryId, LogIndex, Term, TermRun } from "./types.ts";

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
   * The skipped entries have higher terms, so they cannot be in a log that ends
   * in `term` (thesis §3.5).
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
