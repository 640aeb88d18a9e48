/**
 * Hashes the states of machines, so that the members can compare them.
 *
 * @module
 */
import { hashBytes, hashInteger, hashText } from "./hash.ts";

/**
 * Maximum size of a state that is hashed. Each value adds 1 to the size. Texts
 * and byte arrays also add 1 for every 32 characters or bytes. The hash of such
 * a state takes about 20 ms.
 */
const MAX_SIZE = 100_000;
const CHARACTERS_PER_VALUE = 32;
/** Deepest nesting that is hashed. Snapshots have the same limit. */
const MAX_DEPTH = 256;

/** Distinguishes values of different types with the same content. */
const TAG = {
  other: 1,
  text: 2,
  number: 3,
  bigint: 4,
  bytes: 5,
  date: 6,
  list: 7,
  map: 8,
  set: 9,
  record: 10,
} as const;

const float = new DataView(new ArrayBuffer(8));

/**
 * Returns an unsigned 32-bit hash of the state of a machine that
 * `defineMachine` created. Such a state is plain data. Returns 0 for a state
 * that is too large, that contains itself, or that contains functions.
 *
 * A state that was restored from a snapshot has the same hash as the original.
 * For this reason, two references to the same object count as two equal
 * objects. The original state can share objects with variables of the program,
 * but a restored state cannot. The hash ignores the order of the fields of an
 * object, but not the order of a `Map` or a `Set`.
 */
export function hashState(state: unknown): number {
  try {
    return new StateHash().of(state, 0, 0);
  } catch (error) {
    if (error instanceof NotHashed) return 0;
    throw error;
  }
}

/** Thrown if the state is not hashed. */
class NotHashed extends Error {}

class StateHash {
  /** Size of all values so far. */
  #size = 0;

  of(value: unknown, seed: number, depth: number): number {
    this.#grow(1);
    switch (typeof value) {
      case "string":
        this.#grow(value.length / CHARACTERS_PER_VALUE);
        return hashText(value, seed + TAG.text);
      case "number":
        return hashNumber(value, seed + TAG.number);
      case "object":
        if (value === null) return hashText("null", seed + TAG.other);
        return this.#object(value, seed, depth + 1);
      case "bigint":
        return this.of(value.toString(16), seed + TAG.bigint, depth);
      case "boolean":
      case "undefined":
        return hashText(`${value}`, seed + TAG.other);
      default:
        throw new NotHashed();
    }
  }

  #object(value: object, seed: number, depth: number): number {
    if (depth > MAX_DEPTH) throw new NotHashed();
    if (value instanceof Uint8Array) {
      this.#grow(value.length / CHARACTERS_PER_VALUE);
      return hashBytes(value, seed + TAG.bytes);
    }
    if (value instanceof Date) return hashNumber(+value, seed + TAG.date);
    if (Array.isArray(value)) return this.#items(value, seed + TAG.list, depth);
    if (value instanceof Set) return this.#items(value, seed + TAG.set, depth);
    // Each entry is an array.
    if (value instanceof Map) return this.#items(value, seed + TAG.map, depth);
    let sum = 0;
    for (const [name, field] of Object.entries(value)) {
      sum = (sum + this.of(field, hashText(name, seed), depth)) | 0;
    }
    return hashInteger(sum >>> 0, seed + TAG.record);
  }

  #items(items: Iterable<unknown>, seed: number, depth: number): number {
    let hash = seed;
    let count = 0;
    for (const item of items) {
      hash = this.of(item, hash, depth);
      count++;
    }
    return hashInteger(count, hash);
  }

  #grow(size: number): void {
    this.#size += size;
    if (this.#size > MAX_SIZE) throw new NotHashed();
  }
}

function hashNumber(value: number, seed: number): number {
  // The bits of NaN differ between runtimes.
  float.setFloat64(0, Number.isNaN(value) ? NaN : value);
  return hashInteger(
    float.getUint32(0),
    hashInteger(float.getUint32(4), seed),
  );
}
