/**
 * The hash of values. Sessions use it to recognise a retried command, and
 * the simulator to compare states. It is replicated state, so it depends only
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
import { isInstance } from "../util/realm.ts";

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

const scratch = new DataView(new ArrayBuffer(8));

/**
 * Returns a 53-bit hash of a value. Two different values have the same hash
 * with a probability of about 1 in 9 * 10^15.
 */
export function digestValue(value: unknown): number {
  const hashes = new HashPair(SEED_LOW, SEED_HIGH);
  addValue(hashes, value);
  const { high, low } = hashes;
  return (high >>> 11) * 2 ** 32 + (low >>> 0);
}

function addValue(hashes: HashPair, value: unknown): void {
  if (typeof value === "string") {
    hashes.integer(TAG.text).text(value);
  } else if (typeof value === "number") {
    addNumber(hashes.integer(TAG.number), value);
  } else if (typeof value === "bigint") {
    addValue(hashes.integer(TAG.bigint), value.toString(16));
  } else if (typeof value === "object" && value !== null) {
    addObject(hashes, value);
  } else {
    hashes.integer(TAG.other).text(`${typeof value} ${String(value)}`);
  }
}

function addObject(hashes: HashPair, value: object): void {
  if (isInstance(value, Uint8Array)) {
    hashes.integer(TAG.bytes).bytes(value);
  } else if (isInstance(value, Date)) {
    addNumber(hashes.integer(TAG.date), value.getTime());
  } else if (Array.isArray(value)) {
    hashes.integer(TAG.list).integer(value.length);
    for (const item of value) addValue(hashes, item);
  } else if (isInstance(value, Map) || isInstance(value, Set)) {
    hashes.integer(isInstance(value, Map) ? TAG.map : TAG.set).integer(
      value.size,
    );
    for (const item of value) addValue(hashes, item);
  } else {
    addRecord(hashes.integer(TAG.record), value);
  }
}

/** Adds up the hashes of the fields, so that their order does not matter. */
function addRecord(hashes: HashPair, record: object): void {
  let lowSum = 0;
  let highSum = 0;
  let count = 0;
  for (const name of Object.keys(record)) {
    const field: unknown = Reflect.get(record, name);
    if (field === undefined) continue;
    const own = new HashPair(hashes.low, hashes.high);
    addValue(own.text(name), field);
    lowSum = (lowSum + own.low) | 0;
    highSum = (highSum + own.high) | 0;
    count++;
  }
  hashes.integer(count);
  hashes.low = hashInteger(lowSum >>> 0, hashes.low) | 0;
  hashes.high = hashInteger(highSum >>> 0, hashes.high) | 0;
}

function addNumber(hashes: HashPair, value: number): void {
  // The bits of NaN differ between runtimes.
  if (Number.isNaN(value)) return;
  scratch.setFloat64(0, value);
  hashes.integer(scratch.getUint32(4)).integer(scratch.getUint32(0));
}
