/**
 * Limits the `Set`s and `Map`s of an untrusted value. Keys with colliding hashes
 * take quadratic time, and hashes are predictable.
 *
 * @module
 */

/** All collections together may cost as much as one with `maxKeys` keys. */
export class KeyBudget {
  #left: number;

  constructor(maxKeys: number) {
    this.#left = maxKeys;
  }

  /** @throws {RangeError} If a collection of this size exceeds the budget. */
  spend(type: string, count: number): void {
    if (count > this.#left) {
      throw new RangeError(
        `Found a ${type} of ${count} items, expected at most ${
          Math.floor(this.#left)
        }. Send an array instead`,
      );
    }
    this.#left = Math.sqrt(this.#left ** 2 - count ** 2);
  }
}
