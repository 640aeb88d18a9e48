/**
 * The stored state of a node.
 *
 * @module
 */
import type {
  Entry,
  EntryId,
  HardState,
  LogIndex,
  Ready,
  SnapshotMeta,
  Term,
  TermRun,
} from "../../../src/core/mod.ts";

/**
 * The stored hard state and log. The log can begin after a snapshot or a
 * compaction.
 */
export class Disk {
  /** The durable hard state. */
  hardState: HardState;
  /** The entry before the stored log. */
  offset: EntryId;
  /** The stored entries, from `offset.index + 1` on. */
  entries: Entry[];
  /** The last received snapshot. */
  snapshot: SnapshotMeta | undefined;

  constructor(
    hardState: HardState,
    offset: EntryId,
    entries: readonly Entry[],
  ) {
    this.hardState = hardState;
    this.offset = offset;
    this.entries = [...entries];
  }

  /** Stores the write of a Ready. */
  write({ hardState, snapshot, entries }: Ready): void {
    if (hardState !== undefined) this.hardState = hardState;
    if (snapshot !== undefined) {
      this.snapshot = snapshot;
      this.offset = { term: snapshot.term, index: snapshot.index };
      this.entries = [];
    }
    const first = entries[0];
    if (first === undefined) return;
    const kept = first.index - this.offset.index - 1;
    this.entries.splice(kept, Infinity, ...entries);
  }

  /** Removes entries up to and including `upTo`. */
  compact(upTo: LogIndex): void {
    const term = this.termAt(upTo);
    this.entries.splice(0, upTo - this.offset.index);
    this.offset = { term, index: upTo };
  }

  /**
   * Returns the term of a stored entry.
   *
   * @throws {RangeError} If the entry is not stored.
   */
  termAt(index: LogIndex): Term {
    const at = index - this.offset.index - 1;
    const term = at < 0 ? this.offset.term : this.entries[at]?.term;
    if (term !== undefined) return term;
    throw new RangeError(`Cannot read entry ${index}: it is not in storage`);
  }

  /** The first index of each term. */
  get termRuns(): TermRun[] {
    const runs: TermRun[] = [];
    for (const { term, index } of this.entries) {
      if (runs.at(-1)?.term !== term) runs.push({ term, firstIndex: index });
    }
    return runs;
  }
}
