/**
 * The values that the clients write. The history knows a value by its name, which
 * is unique, and the cluster stores self-checking bytes of a random size.
 *
 * @module
 */
import { messageOf } from "../../../src/contracts/errors.ts";
import {
  assertValue,
  checkedValue,
  drawSize,
  MIN_BYTES_WITH_ID,
  verifyValue,
} from "../checked_values.ts";
import { present } from "../present.ts";
import type { Random } from "../random.ts";

const OWN_KEY = "own/";

/**
 * Returns a key for this value alone. A value that is too short to hold its ID
 * needs one, because only the key tells it from others of its size.
 */
export function ownKey(name: string): string {
  return `${OWN_KEY}${name}`;
}

export class RegisterValues {
  /** Describes each damaged value that was read. */
  readonly damage: Set<string> = new Set();
  readonly #sizes = new Map<string, number>();
  readonly #random: Random;
  readonly #maxBytes: number;

  constructor(random: Random, maxBytes: number) {
    this.#random = random;
    this.#maxBytes = maxBytes;
  }

  /** Returns the name of a new value. By default, it can share a key. */
  create(size: number = this.#drawSize()): string {
    const name = `${this.#sizes.size + 1}`;
    this.#sizes.set(name, size);
    return name;
  }

  /** Returns `undefined` for a damaged value. */
  sizeOf(name: string): number | undefined {
    return this.#sizes.get(name);
  }

  bytesOf(name: string): Uint8Array<ArrayBuffer> {
    return checkedValue(present(this.sizeOf(name)), Number(name));
  }

  /**
   * Verifies the bytes that were read from a key, and returns their name. Damaged
   * bytes get a name that nobody has written.
   */
  identify(key: string, bytes: Uint8Array): string {
    try {
      const name = key.startsWith(OWN_KEY)
        ? key.slice(OWN_KEY.length)
        : `${verifyValue(bytes)}`;
      const size = this.sizeOf(name);
      if (size === undefined) {
        throw new Error(`Unknown value of ${bytes.length} bytes`);
      }
      assertValue(bytes, size, Number(name));
      return name;
    } catch (error) {
      this.damage.add(`${key}: ${messageOf(error)}`);
      return "damaged";
    }
  }

  /** Large values are rare, because the members keep every value of a run. */
  #drawSize(): number {
    const random = this.#random;
    const kind = random.next();
    const size = kind < 0.002
      ? random.below(this.#maxBytes + 1)
      : drawSize(random, kind < 0.1 ? 66_000 : 3_000);
    return Math.max(MIN_BYTES_WITH_ID, Math.min(size, this.#maxBytes));
  }
}
