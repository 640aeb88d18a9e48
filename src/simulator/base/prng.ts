/**
 * The simulator's PRNG. A seed yields the same numbers on every runtime.
 *
 * @module
 */
import { seededRandom } from "../../util/random.ts";
import { mix32 } from "./trace_hash.ts";

/** A seeded stream of random numbers. */
export class SimRandom {
  /** Returns a number that is uniform in `[0, 1)`. */
  readonly float: () => number;

  /** Creates the stream of `seed`, a safe integer. */
  constructor(seed: number) {
    this.float = seededRandom(seed, Math.floor(seed / 2 ** 32), 0x9e3779b9);
  }

  /** Returns the next number, uniform in `[0, 2^32)`. */
  next(): number {
    return this.float() * 2 ** 32;
  }

  /**
   * Returns an integer that is uniform in `[0, bound)`, or 0 if `bound` is
   * below 1.
   */
  below(bound: number): number {
    return bound < 1 ? 0 : Math.floor(this.float() * bound);
  }

  /** Returns an integer that is uniform in `[least, most]`. */
  between(least: number, most: number): number {
    return least + this.below(most - least + 1);
  }

  /**
   * Returns true with the given probability, rounded to three decimal places.
   *
   * @throws {RangeError} If `probability` is not between 0 and 1.
   */
  chance(probability: number): boolean {
    if (!(probability >= 0 && probability <= 1)) {
      throw new RangeError(
        `Cannot draw: probability is ${probability}, expected a number from 0 to 1`,
      );
    }
    const permille = Math.round(probability * 1000);
    return permille > 0 && this.below(1000) < permille;
  }

  /**
   * Picks one of `items` uniformly.
   *
   * @throws {RangeError} If `items` is empty.
   */
  pick<T>(items: readonly T[]): T {
    const item = items[this.below(items.length)];
    if (item === undefined) {
      throw new RangeError("Cannot pick an item: the list is empty");
    }
    return item;
  }

  /** Returns a new array with `items` in random order. */
  shuffle<T>(items: readonly T[]): T[] {
    const rest = [...items];
    const shuffled: T[] = [];
    while (rest.length > 0) {
      shuffled.push(...rest.splice(this.below(rest.length), 1));
    }
    return shuffled;
  }

  /**
   * Derives an independent stream from this one and `label`. Drawing from the
   * new stream does not affect this one.
   */
  fork(label: string): SimRandom {
    let hash = this.next();
    for (let i = 0; i < label.length; i++) {
      hash = mix32(hash, label.charCodeAt(i));
    }
    return new SimRandom(
      (hash >>> 0) + (this.next() & 0xfffff) * 0x1_0000_0000,
    );
  }
}
