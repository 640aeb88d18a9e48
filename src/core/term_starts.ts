/**
 * Where the latest terms of a log began. A leader sends this outline to the
 * members that it has not matched yet, because its entries may not reveal a
 * conflict: they can be compacted, or come from a term that was led twice.
 *
 * @module
 */
import type { RestoredState } from "./ready.ts";
import type { Entry, EntryId, LogIndex, Term } from "./types.ts";

/** The wire format allows no more. */
const MAX_TERM_STARTS = 16;
/** Numbers for each term in a message. */
const WIDTH = 4;

/** The first entry of a term. */
export interface TermStart extends EntryId {
  /** Term of the entry before it. */
  readonly prevTerm: Term;
  /** Differs between two leaders of the same term; 0 if unknown. */
  readonly nonce: number;
}

/** The latest term starts of a log. They outlast compaction, but not a restart. */
export class TermStarts {
  #starts: TermStart[] = [];

  constructor({ prevTerm, tail, termRuns }: RestoredState) {
    const tailFirst = tail[0]?.index ?? Infinity;
    for (const { firstIndex: index, term } of termRuns) {
      const entry = tail[index - tailFirst];
      this.append(entry ?? { type: "noop", index, term }, prevTerm);
      prevTerm = term;
    }
  }

  /** Called for each new entry, with the term of the entry before it. */
  append(entry: Entry, prevTerm: Term): void {
    const { index, term } = entry;
    if (term === prevTerm) return;
    const id = entry.type === "noop" ? entry.historyId : undefined;
    const nonce = parseInt(id?.slice(0, 8) ?? "", 16) || 0;
    this.#starts.push({ index, term, prevTerm, nonce });
    if (this.#starts.length > MAX_TERM_STARTS) this.#starts.shift();
  }

  /** Forgets the terms that begin at `from` or later. */
  truncate(from: LogIndex): void {
    this.#starts = this.#starts.filter(({ index }) => index < from);
  }

  /** Returns where the same term began in this log, if another leader began it. */
  findRival({ index, nonce, term }: TermStart): LogIndex | undefined {
    const own = this.#starts.find((start) => start.term === term);
    if (own === undefined) return undefined;
    const isSame = own.index === index &&
      (own.nonce === nonce || own.nonce === 0 || nonce === 0);
    return isSame ? undefined : own.index;
  }

  /** Returns the value of a message's `termStarts`. */
  encode(): number[] {
    return this.#starts.flatMap((start) => [
      start.index,
      start.term,
      start.prevTerm,
      start.nonce,
    ]);
  }
}

/** The inverse of {@linkcode TermStarts.encode}. */
export function decodeTermStarts(numbers: readonly number[]): TermStart[] {
  const starts: TermStart[] = [];
  for (let at = 0; at + WIDTH <= numbers.length; at += WIDTH) {
    const [index = 0, term = 0, prevTerm = 0, nonce = 0] = numbers.slice(at);
    starts.push({ index, term, prevTerm, nonce });
  }
  return starts;
}
