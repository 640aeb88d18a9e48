/**
 * Decides where the pages with `allowPartial` end, so that the call can return them.
 *
 * The handler's use of a page is not known in advance, so each row is counted as if
 * it were returned, and in a command also rewritten. Like steps, these counts
 * depend only on the data and on what the handler has done.
 *
 * @module
 */
import type { PageOptions } from "../store/keys.ts";
import { PRICE, type WorkBudget } from "./work_budget.ts";

/**
 * The fraction of each remaining limit that one page may take. The rest is for the
 * handler and its later pages. It is below one half, because a call that uses half
 * of a limit causes a warning.
 */
export const PAGE_RATIO = 0.45;
/**
 * The fraction of each limit that a page may take whatever earlier pages have
 * claimed, because a handler may read many pages and return none.
 */
const MIN_RATIO = 1 / 128;

/** An amount of each resource that a call can run out of. */
interface Amounts {
  bytes: number;
  values: number;
  steps: number;
}

/** The size of a key and its row. */
interface EntrySize {
  readonly keyLength: number;
  readonly rowBytes: number;
  /** Includes the key and the pair. */
  readonly values: number;
  /** The steps that decoding or encoding the row takes. */
  readonly weight: number;
}

export class PageBudget {
  readonly #work: WorkBudget;
  readonly #maxBytes: number;
  readonly #maxValues: number;
  /** What the call's pages will cost once the handler has returned. */
  readonly #claimed: Amounts = { bytes: 0, values: 0, steps: 0 };

  /** Takes the limits of the call's answer or result. */
  constructor(work: WorkBudget, maxBytes: number, maxValues: number) {
    this.#work = work;
    this.#maxBytes = maxBytes;
    this.#maxValues = maxValues;
  }

  /**
   * Begins a page. The returned function claims room for its next entry, or
   * returns false if the page is full. The first entry always fits, so that a walk
   * advances, and so does every entry without `allowPartial`.
   *
   * @param indexCount The number of the table's indexes, if the call can write.
   */
  open(
    { allowPartial }: PageOptions,
    indexCount: number | undefined,
  ): (entry: EntrySize) => boolean {
    const claimed = this.#claimed;
    const work = this.#work;
    const maxBytes = findEnd(claimed.bytes, this.#maxBytes);
    const maxValues = findEnd(claimed.values, this.#maxValues);
    const { stepsLeft } = work;
    const maxSteps = findEnd(claimed.steps, stepsLeft);
    let isEmpty = true;
    return (entry) => {
      // A character takes up to three bytes.
      const size = 3 * entry.keyLength + entry.rowBytes;
      const bytes = claimed.bytes + size;
      const values = claimed.values + entry.values;
      const steps = claimed.steps + PRICE.output * entry.values +
        PRICE.character * size +
        (indexCount === undefined ? 0 : priceRewrite(entry, indexCount));
      const reading = stepsLeft - work.stepsLeft + entry.weight;
      const fits = bytes <= maxBytes && values <= maxValues &&
        steps + reading <= maxSteps;
      if (allowPartial && !fits && !isEmpty) return false;
      isEmpty = false;
      claimed.bytes = bytes;
      claimed.values = values;
      claimed.steps = steps;
      return true;
    };
  }
}

/** Returns how much of a limit may be claimed at the end of a new page. */
function findEnd(claimed: number, limit: number): number {
  if (limit === Infinity) return limit;
  return claimed + Math.max(PAGE_RATIO * (limit - claimed), MIN_RATIO * limit);
}

/** Estimates the steps that `Rows` charges for changing a row that it has read. */
function priceRewrite(
  { keyLength, weight }: EntrySize,
  indexCount: number,
): number {
  const key = 4 * PRICE.character * keyLength;
  return PRICE.access + PRICE.write + key + 4 * weight +
    2 * indexCount * (PRICE.entry + key);
}
