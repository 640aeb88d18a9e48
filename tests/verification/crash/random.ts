/**
 * Provides repeatable random numbers.
 *
 * @module
 */

import { seededRandom } from "../../support/random.ts";

/** A sequence of random numbers that depends only on the seed. */
export class Random {
  /** Returns a number in `[0, 1)`. */
  readonly next: () => number;

  constructor(seed: number) {
    this.next = seededRandom(seed);
  }

  /** Returns an integer in `[0, count)`. */
  below(count: number): number {
    return Math.floor(this.next() * count);
  }

  /** Returns true with the given probability. */
  chance(probability: number): boolean {
    return this.next() < probability;
  }
}
