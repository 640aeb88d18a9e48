/**
 * The hash of values. Sessions use it to recognise a retried command, and
 * members to compare their states. It is replicated state, so it depends only
 * on the value, not on the runtime or the release.
 *
 * The hash ignores the order of an object's fields, and fields with the value
 * `undefined`, so a retry is recognised even if the client has built it in
 * another way. The order of a `Map` or a `Set` does matter. Two references to
 * one object count as two equal objects, so a state that was restored from a
 * snapshot has the hash of the original.
 *
 * @module
 */
import { hashInteger, HashPair } from "./hash.ts";

const SEED_LOW = 0x1f83d9ab;
const SEED_HIGH = 0x5be0cd19;

/**
 * The hash contains these tags, so that 1, "1" and [1] have different hashes.
 */
const TAG = {
  number: 1,
  text: 2,
  bytes: 3,
  list: 4,
  record: 5,
  date: 6,
  other: 7,
  bigint: 8,
  map: 9,
  set: 10,
} as const;

/**
 * Maximum size of a state that is hashed. Each value adds 1 to the size. Texts
 * and byte arrays also add 1 for every 32 characters or bytes. The hash of such
 * a state takes about 20 ms.
 */
const MAX_STATE_SIZE = 100_000;
const CHARACTERS_PER_VALUE = 32;
/** Deepest nesting of a state that is hashed. Snapshots have the same limit. */
const MAX_STATE_DEPTH = 256;

const scratch = new DataView(new ArrayBuffer(8));

/**
 * Returns a 53-bit hash of a value. Two different values have the same hash
 * with a probability of about 1 in 9 * 10^15.
 */
export function digestOf(value: unknown): number {
  const { high, low } = new ValueHasher(Infinity, Infinity).hash(value);
  return (high >>> 11) * 2 ** 32 + (low >>> 0);
}

/** Returns the low 32 bits of {@linkcode digestOf}. */
export function hashValue(value: unknown): number {
  return digestOf(value) >>> 0;
}

/**
 * Like {@linkcode hashValue}, but takes a bounded time. Returns 0 for a state
 * that is too large, that contains itself, or that contains functions.
 */
export function hashState(state: unknown): number {
  try {
    return new ValueHasher(MAX_STATE_SIZE, MAX_STATE_DEPTH).hash(state).low >>>
      0;
  } catch (error) {
    if (error instanceof LimitExceeded) return 0;
    throw error;
  }
}

class LimitExceeded extends Error {}

/** Hashes one value within limits on its size and its nesting. */
class ValueHasher {
  readonly #maxSize: number;
  readonly #maxDepth: number;
  #size = 0;

  constructor(maxSize: number, maxDepth: number) {
    this.#maxSize = maxSize;
    this.#maxDepth = maxDepth;
  }

  hash(value: unknown): HashPair {
    const hashes = new HashPair(SEED_LOW, SEED_HIGH);
    this.#add(hashes, value, 0);
    return hashes;
  }

  #add(hashes: HashPair, value: unknown, depth: number): void {
    this.#grow(1);
    if (typeof value === "string") {
      this.#grow(value.length / CHARACTERS_PER_VALUE);
      hashes.integer(TAG.text).text(value);
    } else if (typeof value === "number") {
      addNumber(hashes.integer(TAG.number), value);
    } else if (typeof value === "bigint") {
      this.#add(hashes.integer(TAG.bigint), value.toString(16), depth);
    } else if (typeof value === "object" && value !== null) {
      this.#addObject(hashes, value, depth + 1);
    } else {
      // No snapshot can contain these, so they exceed every finite limit.
      if (typeof value === "function" || typeof value === "symbol") {
        this.#grow(Infinity);
      }
      hashes.integer(TAG.other).text(`${typeof value} ${String(value)}`);
    }
  }

  #addObject(hashes: HashPair, value: object, depth: number): void {
    if (depth > this.#maxDepth) throw new LimitExceeded();
    if (value instanceof Uint8Array) {
      this.#grow(value.length / CHARACTERS_PER_VALUE);
      hashes.integer(TAG.bytes).bytes(value);
    } else if (value instanceof Date) {
      addNumber(hashes.integer(TAG.date), value.getTime());
    } else if (Array.isArray(value)) {
      hashes.integer(TAG.list).integer(value.length);
      for (const item of value) this.#add(hashes, item, depth);
    } else if (value instanceof Map || value instanceof Set) {
      hashes.integer(value instanceof Map ? TAG.map : TAG.set).integer(
        value.size,
      );
      for (const item of value) this.#add(hashes, item, depth);
    } else {
      this.#addRecord(hashes.integer(TAG.record), value, depth);
    }
  }

  /** Adds up the hashes of the fields, so that their order does not matter. */
  #addRecord(hashes: HashPair, record: object, depth: number): void {
    let lowSum = 0;
    let highSum = 0;
    let count = 0;
    for (const name of Object.keys(record)) {
      const field: unknown = Reflect.get(record, name);
      if (field === undefined) continue;
      const own = new HashPair(hashes.low, hashes.high);
      this.#add(own.text(name), field, depth);
      lowSum = (lowSum + own.low) | 0;
      highSum = (highSum + own.high) | 0;
      count++;
    }
    hashes.integer(count);
    hashes.low = hashInteger(lowSum >>> 0, hashes.low) | 0;
    hashes.high = hashInteger(highSum >>> 0, hashes.high) | 0;
  }

  #grow(size: number): void {
    this.#size += size;
    if (this.#size > this.#maxSize) throw new LimitExceeded();
  }
}

function addNumber(hashes: HashPair, value: number): void {
  // The bits of NaN differ between runtimes.
  if (Number.isNaN(value)) return;
  scratch.setFloat64(0, value);
  hashes.integer(scratch.getUint32(4)).integer(scratch.getUint32(0));
}
