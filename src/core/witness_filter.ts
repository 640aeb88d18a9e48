/**
 * Removes the payloads from the entries sent to witnesses (thesis §11.7.2).
 *
 * @module
 */
import type { Slice } from "./tail.ts";
import { type Entry, entryBytes } from "./types.ts";

/**
 * Removes payloads for witnesses. Keeps the last result, so that several
 * witnesses get the same array.
 */
export class WitnessFilter {
  #source: readonly Entry[] = [];
  #result: Slice = { entries: [], bytes: 0 };

  /** Returns the entries without payloads, and their total size. */
  strip(entries: readonly Entry[]): Slice {
    if (entries !== this.#source) {
      const kept = withoutPayload(entries);
      let bytes = 0;
      for (const entry of kept) bytes += entryBytes(entry);
      this.#source = entries;
      this.#result = { entries: kept, bytes };
    }
    return this.#result;
  }
}

/**
 * Returns the entries without their payloads. Indexes and terms remain, because
 * logs are compared by them. If no entry has a payload, returns the same array.
 */
export function withoutPayload(entries: readonly Entry[]): readonly Entry[] {
  if (!entries.some(({ type }) => type === "command")) return entries;
  return entries.map((entry): Entry => {
    const { type, term, index } = entry;
    return type === "command" ? { type: "omitted", term, index } : entry;
  });
}
