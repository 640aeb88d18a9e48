/**
 * Coverage marks: rare events that a long campaign must hit at least once.
 * Passing runs prove little if these events never happen (H138).
 *
 * A mark with a colon is one of a family, such as `read:timeout` for the errors
 * of reads. `tests/support/simulator/marks.ts` lists what a campaign must hit.
 *
 * @module
 */

/** @typeParam Mark The names that may be counted. */
export class MarkCounter<Mark extends string = string> {
  readonly #counts = new Map<string, number>();

  hit(mark: Mark): void {
    this.#counts.set(mark, (this.#counts.get(mark) ?? 0) + 1);
  }

  /** How often each mark was hit. The others are missing. */
  counts(): Record<string, number> {
    return Object.fromEntries(this.#counts);
  }
}
