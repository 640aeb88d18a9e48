/**
 * Tracks the size of a member's log without reading the log. This works with
 * every storage.
 *
 * @module
 */
import { isRaftError } from "../../contracts/errors.ts";
import type { Storage, StoredGroup } from "../../contracts/storage.ts";
import { type Entry, entryBytes, type LogIndex } from "../../core/types.ts";

/**
 * Maximum size of the entries between two {@linkcode Mark}s, in bytes. If an
 * entry is larger, there is a mark before it and one after it.
 *
 * Entries are often removed up to an index between two marks. Their size is then
 * estimated, with an error of at most this many bytes.
 */
const MAX_BLOCK_BYTES = 64 << 10;
/** How much of the log to sample if none of it is in memory at startup. */
const SAMPLE_BYTES = 64 << 10;

/** Describes the log when a member starts. */
export interface LogSizeOptions {
  /** First index in the log. */
  readonly firstIndex: LogIndex;
  /** Last index in the log, or `firstIndex - 1` if the log is empty. */
  readonly lastIndex: LogIndex;
  /**
   * Some adjacent entries of the log. The other entries are assumed to have the
   * same average size.
   */
  readonly known: readonly Entry[];
}

/** The total size of all entries up to and including `index`. */
interface Mark {
  readonly index: LogIndex;
  readonly bytes: number;
}

export class LogSize {
  /** Sorted by index. The index of the first mark precedes the first entry. */
  #marks: Mark[] = [];
  #lastIndex: LogIndex = 0;
  /** Total size of all entries up to `#lastIndex`. */
  #lastBytes = 0;

  /** The sizes of the entries up to this index are only a rough guess. */
  #assumedIndex: LogIndex = 0;

  constructor({ firstIndex, known, lastIndex }: LogSizeOptions) {
    let bytes = 0;
    for (const entry of known) bytes += entryBytes(entry);
    const average = bytes / Math.max(1, known.length);
    this.reset(firstIndex - 1);
    this.#assume((known[0]?.index ?? firstIndex) - 1, average);
    this.written(known);
    this.#assume(lastIndex, average);
  }

  /** Size of all entries in the log, in bytes. */
  get bytes(): number {
    return Math.round(this.#lastBytes - (this.#marks[0]?.bytes ?? 0));
  }

  /** The last entry whose size is only assumed, or 0 if the log has none. */
  get assumedIndex(): LogIndex {
    return this.#assumedIndex > (this.#marks[0]?.index ?? 0)
      ? this.#assumedIndex
      : 0;
  }

  /** Estimates the size of the entries after `index`. */
  bytesAfter(index: LogIndex): number {
    if (index >= this.#lastIndex) return 0;
    if (index <= (this.#marks[0]?.index ?? 0)) return this.bytes;
    return Math.round(this.#lastBytes - this.#totalAt(index));
  }

  /**
   * Estimates the lowest index after which the entries up to `through` have at
   * most `maxBytes` bytes. Returns 0 if all entries up to `through` fit.
   */
  indexBefore(through: LogIndex, maxBytes: number): LogIndex {
    const bytes = this.#totalAt(through) - maxBytes;
    const at = this.#marks.findLastIndex((mark) => mark.bytes <= bytes);
    const from = this.#marks[at];
    if (from === undefined) return 0;
    const to = this.#marks[at + 1] ?? this.#end;
    if (to.bytes === from.bytes) return from.index;
    const share = (bytes - from.bytes) / (to.bytes - from.bytes);
    return from.index + Math.ceil(share * (to.index - from.index));
  }

  /** Adds entries. They replace all entries from their first index on. */
  written(entries: readonly Entry[]): void {
    const first = entries[0];
    if (first === undefined) return;
    if (first.index <= this.#lastIndex) this.#truncate(first.index - 1);
    let block = this.#marks.at(-1)?.bytes ?? 0;
    for (const entry of entries) {
      const bytes = this.#lastBytes + entryBytes(entry);
      if (bytes - block > MAX_BLOCK_BYTES && block < this.#lastBytes) {
        block = this.#lastBytes;
        this.#mark();
      }
      this.#lastBytes = bytes;
      this.#lastIndex = entry.index;
    }
  }

  /** Removes the entries up to `through`. */
  compacted(through: LogIndex): void {
    if (through <= (this.#marks[0]?.index ?? 0)) return;
    const first = { index: through, bytes: this.#totalAt(through) };
    const rest = this.#marks.filter(({ index }) => index > through);
    this.#marks = [first, ...rest];
  }

  /** Removes all entries. The next entry follows `index`. */
  reset(index: LogIndex): void {
    this.#marks = [{ index, bytes: 0 }];
    this.#lastIndex = index;
    this.#lastBytes = 0;
  }

  get #end(): Mark {
    return { index: this.#lastIndex, bytes: this.#lastBytes };
  }

  /** Assumes an average size for the entries up to `index`. */
  #assume(index: LogIndex, average: number): void {
    if (index <= this.#lastIndex) return;
    this.#mark();
    this.#assumedIndex = index;
    this.#lastBytes += average * (index - this.#lastIndex);
    this.#lastIndex = index;
    this.#mark();
  }

  #truncate(lastIndex: LogIndex): void {
    this.#lastBytes = this.#totalAt(lastIndex);
    this.#lastIndex = lastIndex;
    while ((this.#marks.at(-1)?.index ?? 0) > lastIndex) this.#marks.pop();
    this.#mark();
  }

  #mark(): void {
    if (this.#marks.at(-1)?.index === this.#lastIndex) return;
    this.#marks.push(this.#end);
  }

  /**
   * Returns the total size of all entries up to `index`. Assumes that all
   * entries between two items of `#marks` have the same size.
   */
  #totalAt(index: LogIndex): number {
    if (index >= this.#lastIndex) return this.#lastBytes;
    const before = this.#marks.findLastIndex((mark) => mark.index <= index);
    const from = this.#marks[before];
    if (from === undefined) return 0;
    const to = this.#marks[before + 1] ?? this.#end;
    const share = (index - from.index) / (to.index - from.index);
    return from.bytes + share * (to.bytes - from.bytes);
  }
}

/** Measures a group's log at startup. Reads at most a small part of it. */
export async function measureLog(
  storage: Pick<Storage, "read">,
  stored: StoredGroup,
): Promise<LogSize> {
  const { firstIndex, group, lastIndex, tail } = stored;
  const isKnown = tail.length > 0 || lastIndex < firstIndex;
  const range = { group, from: firstIndex, through: lastIndex };
  const known = isKnown
    ? tail
    : await storage.read({ ...range, maxBytes: SAMPLE_BYTES }).catch(
      ignoreDamage,
    );
  return new LogSize({ firstIndex, lastIndex, known });
}

/**
 * Treats a failed read at startup as empty. The member reports a damaged entry
 * when it needs the entry.
 */
export function ignoreDamage(error: unknown): Entry[] {
  if (isRaftError(error)) return [];
  throw error;
}
