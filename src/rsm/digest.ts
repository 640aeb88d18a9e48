/**
 * Digests of plain data. Sessions use them to recognise repeated commands.
 *
 * @module
 */
import { hashInteger, HashPair } from "../codec/hash.ts";

const SEED_LOW = 0x1f83d9ab;
const SEED_HIGH = 0x5be0cd19;

/**
 * Type tags. The hash contains them, so that 1, "1" and [1] have different
 * hashes.
 */
const TAG = {
  number: 1,
  text: 2,
  bytes: 3,
  list: 4,
  record: 5,
  date: 6,
  other: 7,
} as const;

const scratch = new DataView(new ArrayBuffer(8));

/**
 * Returns a 53-bit digest of plain data. The digest is replicated state, so it
 * depends only on the value, not on the runtime or the version. The probability
 * that two different commands have the same digest is about 1 in 9 * 10^15.
 *
 * The digest ignores the order of fields, and fields with the value
 * `undefined`. So a repeated command is recognised even if another version of
 * the client has built it in another way.
 */
export function digestOf(command: unknown): number {
  const { high, low } = hashesOf(command);
  return (high >>> 11) * 2 ** 32 + (low >>> 0);
}

/** Returns an unsigned 32-bit hash of plain data. */
export function hashValue(value: unknown): number {
  return hashesOf(value).low >>> 0;
}

function hashesOf(value: unknown): HashPair {
  const hashes = new HashPair(SEED_LOW, SEED_HIGH);
  addValue(hashes, value);
  return hashes;
}

function addValue(hashes: HashPair, value: unknown): void {
  if (typeof value === "string") hashes.integer(TAG.text).text(value);
  else if (typeof value === "number") {
    addNumber(hashes.integer(TAG.number), value);
  } else if (typeof value !== "object" || value === null) {
    // The value is a bigint, a boolean, `null` or `undefined`. Hash its text.
    hashes.integer(TAG.other).text(`${typeof value} ${String(value)}`);
  } else if (value instanceof Uint8Array) {
    hashes.integer(TAG.bytes).bytes(value);
  } else if (value instanceof Date) {
    addNumber(hashes.integer(TAG.date), value.getTime());
  } else if (Array.isArray(value)) {
    hashes.integer(TAG.list).integer(value.length);
    for (const item of value) addValue(hashes, item);
  } else {
    const record = value as Readonly<Record<string, unknown>>;
    addRecord(hashes.integer(TAG.record), record);
  }
}

function addNumber(hashes: HashPair, value: number): void {
  // The bits of NaN differ between runtimes.
  if (Number.isNaN(value)) return;
  scratch.setFloat64(0, value);
  hashes.integer(scratch.getUint32(4)).integer(scratch.getUint32(0));
}

/** Adds up the hashes of the fields, so that their order does not matter. */
function addRecord(
  hashes: HashPair,
  record: Readonly<Record<string, unknown>>,
): void {
  let lowSum = 0;
  let highSum = 0;
  let count = 0;
  for (const name of Object.keys(record)) {
    const field = record[name];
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
