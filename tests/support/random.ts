/**
 * Repeatable random numbers for tests.
 *
 * @module
 */

/** Returns a random integer in `[0, bound)`. */
export type Draw = (bound: number) => number;

/**
 * Returns a generator of random numbers in `[0, 1)` (mulberry32). Equal seeds
 * give equal numbers.
 */
export function seededRandom(seed: number): () => number {
  let state = seed >>> 0;
  return () => {
    state = (state + 0x6d2b79f5) >>> 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 0x1_0000_0000;
  };
}

/** Returns an integer in `[0, bound)`. */
export function below(random: () => number, bound: number): number {
  return Math.floor(random() * bound);
}

/** Returns a generator of random integers. */
export function drawFrom(seed: number): Draw {
  const random = seededRandom(seed);
  return (bound) => below(random, bound);
}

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
