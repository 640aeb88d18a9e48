/**
 * The random numbers of the simulator. Every runtime draws the same numbers
 * from the same seed (H137).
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

  /** Returns true with a probability of `permille` in 1000. */
  chance(permille: number): boolean {
    return permille > 0 && this.below(1000) < permille;
  }

  /**
   * Returns one of `items`, all with the same probability.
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
   * Creates an independent stream. Its seed depends on the next numbers of this
   * stream and on `label`. If one part of a run draws more numbers from its own
   * stream, the other parts do not change.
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
