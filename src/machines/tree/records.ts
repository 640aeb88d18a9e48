/**
 * The format in which a `RecordTree` keeps its keys in memory. A record
 * contains a key, its value and its data:
 *
 * ```text
 * 0   flags: 1 if the key has units of 16 bits, 2 if the record has revision
 *     metadata, 4 if the value is long, 8 if the lease is a bigint, 16 if the
 *     record is only a key, which then follows its length
 * 1   length of the sort key in units
 * 3   length of the value in bytes
 * 7   hash
 * 11  revision
 * 19  revision metadata: created, version and lease. Absent if the version is 1
 *     and the key has no lease
 * …   sort key, and the value unless it is long
 * ```
 *
 * Records share buffers, because an object per key would cost far more memory
 * and GC time. Long values are stored out of line, because shared buffers are
 * copied often and the old copies linger.
 *
 * @module
 */
import {
  hashBytes,
  hashInteger,
  hashInteger64,
  hashPart,
  hashText,
} from "../../codec/hash.ts";

/** A key's metadata. */
export interface KeyData {
  /** Revision of the key's last write. */
  readonly revision: number;
  /** Revision of the write that created the key. */
  readonly created: number;
  /** Number of writes to the key, including the one that created it. */
  readonly version: number;
  /** The lease that the key belongs to, or 0. */
  readonly lease: number | bigint;
}

/**
 * The data of a record that is only a key, such as an entry of an index. Nothing
 * else of such a record may be read.
 */
export const KEY_ONLY: KeyData = {
  revision: 0,
  created: 0,
  version: 1,
  lease: 0,
};

const IS_WIDE = 1;
const HAS_METADATA = 2;
const IS_LONG = 4;
const HAS_BIG_LEASE = 8;
const IS_KEY_ONLY = 16;
const KEY_LENGTH = 1;
const VALUE_LENGTH = 3;
const HASH = 7;
const REVISION = 11;
const CREATED = 19;
const VERSION = 27;
const LEASE = 35;
/** Length of a record without its key and value. */
const HEAD_BYTES = 19;
const HEAD_BYTES_WITH_METADATA = 43;
const HEAD_BYTES_KEY_ONLY = 3;
/** The native byte order of nearly all processors. */
const LITTLE_ENDIAN = true;

/** Maximum size of an inline value. */
const MAX_SHORT_BYTES = 512;
/** Memory of a record's position, and of its part of the page that holds it. */
const SLOT_BYTES = 29;
/** Memory of a long value's array and buffer objects, mostly on the heap. */
export const LONG_VALUE_BYTES = 300;

/** An immutable view of a record, unaffected by later writes to its key. */
export class StoredValue implements KeyData {
  /** The buffer that contains the record. */
  readonly view: DataView<ArrayBuffer>;
  /** Position of the record. */
  readonly at: number;
  /** The value, if it is too long to be stored inside the record. */
  readonly longValue: Uint8Array<ArrayBuffer> | undefined;

  /** Reads the record at position `at`. */
  constructor(
    view: DataView<ArrayBuffer>,
    at: number,
    longValue?: Uint8Array<ArrayBuffer>,
  ) {
    this.view = view;
    this.at = at;
    this.longValue = longValue;
  }

  get revision(): number {
    return this.#number(REVISION);
  }

  get created(): number {
    return this.#hasMetadata ? this.#number(CREATED) : this.revision;
  }

  get version(): number {
    return this.#hasMetadata ? this.#number(VERSION) : 1;
  }

  get lease(): number | bigint {
    if ((this.view.getUint8(this.at) & HAS_BIG_LEASE) !== 0) {
      return this.view.getBigInt64(this.at + LEASE, LITTLE_ENDIAN);
    }
    return this.#hasMetadata ? this.#number(LEASE) : 0;
  }

  /**
   * The hash of the key and its data. The store's digest is the sum of all
   * hashes.
   */
  get hash(): number {
    return readHash(this.view, this.at);
  }

  /** Length of the value in bytes. */
  get length(): number {
    return this.view.getUint32(this.at + VALUE_LENGTH, LITTLE_ENDIAN);
  }

  /** The value. The caller must not change the array. */
  get value(): Uint8Array<ArrayBuffer> {
    if (this.longValue !== undefined) return this.longValue;
    const { length } = this;
    const end = this.at + recordLength(this.view, this.at);
    return new Uint8Array(this.view.buffer, end - length, length);
  }

  get #hasMetadata(): boolean {
    return (this.view.getUint8(this.at) & HAS_METADATA) !== 0;
  }

  #number(field: number): number {
    return this.view.getFloat64(this.at + field, LITTLE_ENDIAN);
  }
}

/** Returns true if the value is too long to store inline. */
export function isLong(value: Uint8Array): boolean {
  return value.length > MAX_SHORT_BYTES;
}

/** Returns the length of a new record. */
export function newLength(
  sortKey: string,
  value: Uint8Array,
  data: KeyData,
): number {
  return recordBytes(
    computeFlags(sortKey, value, data),
    sortKey.length,
    value.length,
  );
}

/** Returns the memory that a record without revision metadata would need. */
export function measureRecord(sortKey: string, value: Uint8Array): number {
  const flags = isWide(sortKey) ? IS_WIDE : 0;
  return measure(flags, sortKey.length, value.length);
}

/** Like {@linkcode measureRecord}, for a record without a value. */
export function measureKeyOnly(sortKey: string): number {
  const flags = IS_KEY_ONLY | (isWide(sortKey) ? IS_WIDE : 0);
  return SLOT_BYTES + recordBytes(flags, sortKey.length, 0);
}

/** Like {@linkcode measureRecord}, for the record at position `at`. */
export function measureAt(view: DataView, at: number): number {
  const flags = view.getUint8(at);
  if ((flags & IS_KEY_ONLY) !== 0) return SLOT_BYTES + recordLength(view, at);
  return measure(
    flags & IS_WIDE,
    view.getUint16(at + KEY_LENGTH, LITTLE_ENDIAN),
    view.getUint32(at + VALUE_LENGTH, LITTLE_ENDIAN),
  );
}

function measure(flags: number, units: number, valueBytes: number): number {
  const extra = valueBytes > MAX_SHORT_BYTES ? LONG_VALUE_BYTES : 0;
  return SLOT_BYTES + recordBytes(flags, units, valueBytes) + extra;
}

/** Returns the length of the record at position `at`. */
export function recordLength(view: DataView, at: number): number {
  const flags = view.getUint8(at);
  const hasValue = (flags & IS_KEY_ONLY) === 0;
  return recordBytes(
    flags,
    view.getUint16(at + KEY_LENGTH, LITTLE_ENDIAN),
    hasValue ? view.getUint32(at + VALUE_LENGTH, LITTLE_ENDIAN) : 0,
  );
}

/**
 * Writes a record at offset `at`. If the value is longer than
 * {@linkcode MAX_SHORT_BYTES}, the record does not contain it, and the caller
 * must store it separately. `view` and `bytes` must cover the same buffer.
 */
export function writeRecord(
  view: DataView<ArrayBuffer>,
  bytes: Uint8Array,
  at: number,
  sortKey: string,
  value: Uint8Array,
  data: KeyData,
): void {
  const { created, lease, revision, version } = data;
  const flags = computeFlags(sortKey, value, data);
  view.setUint8(at, flags);
  view.setUint16(at + KEY_LENGTH, sortKey.length, LITTLE_ENDIAN);
  const keyAt = at + recordBytes(flags, 0, 0);
  for (let unit = 0; unit < sortKey.length; unit++) {
    const code = sortKey.charCodeAt(unit);
    if ((flags & IS_WIDE) === 0) view.setUint8(keyAt + unit, code);
    else view.setUint16(keyAt + 2 * unit, code, LITTLE_ENDIAN);
  }
  if (data === KEY_ONLY) return;
  view.setUint32(at + VALUE_LENGTH, value.length, LITTLE_ENDIAN);
  view.setFloat64(at + REVISION, revision, LITTLE_ENDIAN);
  if ((flags & HAS_METADATA) !== 0) {
    view.setFloat64(at + CREATED, created, LITTLE_ENDIAN);
    view.setFloat64(at + VERSION, version, LITTLE_ENDIAN);
    if (typeof lease === "bigint") {
      view.setBigInt64(at + LEASE, lease, LITTLE_ENDIAN);
    } else view.setFloat64(at + LEASE, lease, LITTLE_ENDIAN);
  }
  const valueAt = at + recordBytes(flags, sortKey.length, 0);
  if (!isLong(value)) bytes.set(value, valueAt);
  const numbers = hashInteger(
    revision,
    hashInteger(
      created,
      hashInteger(version, lease === 0 ? 0 : hashInteger64(lease)),
    ),
  );
  const seed = hashText(sortKey, numbers);
  const hash = isLong(value)
    ? hashBytes(value, seed)
    : hashPart(view, valueAt, value.length, seed);
  view.setInt32(at + HASH, hash, LITTLE_ENDIAN);
}

export function readHash(view: DataView, at: number): number {
  return view.getInt32(at + HASH, LITTLE_ENDIAN);
}

export function readKey(view: DataView<ArrayBuffer>, at: number): string {
  const flags = view.getUint8(at);
  const length = view.getUint16(at + KEY_LENGTH, LITTLE_ENDIAN);
  const keyAt = at + recordBytes(flags, 0, 0);
  const units = new Array<number>(length);
  for (let unit = 0; unit < length; unit++) {
    units[unit] = unitAt(view, flags, keyAt, unit);
  }
  return String.fromCharCode.apply(null, units);
}

/** The start of the key that {@linkcode searchKey} looks for, four units to a word. */
const sought = new Int32Array(32);

/**
 * Returns the index of a key among sorted records, or the complement (`~`) of the
 * index that it would get. The keys of a page share long prefixes, and reading a
 * string is slow, so this reads it once and compares words.
 */
export function searchKey(
  view: DataView,
  positions: readonly number[],
  sortKey: string,
): number {
  const units = Math.min(sortKey.length & ~3, 4 * sought.length);
  let unit = 0;
  for (let word = 0; unit < units; unit++) {
    const code = sortKey.charCodeAt(unit);
    if (code > 0xff) break;
    sought[unit >> 2] = word = word << 8 | code;
  }
  let low = 0;
  let high = positions.length;
  // Many clients write keys in ascending order, so check the last key first.
  for (let next = high - 1; low < high; next = (low + high) >>> 1) {
    const order = compareKey(view, positions[next] ?? 0, sortKey, unit >> 2);
    if (order === 0) return next;
    if (order < 0) low = next + 1;
    else high = next;
  }
  return ~low;
}

/**
 * Compares the key of the record at position `at` with a sort key. Returns a
 * negative number if the record's key is lower, and 0 if both are equal.
 *
 * @param soughtWords How many words of `sought` belong to the sort key.
 */
function compareKey(
  view: DataView,
  at: number,
  sortKey: string,
  soughtWords: number,
): number {
  const flags = view.getUint8(at);
  const length = view.getUint16(at + KEY_LENGTH, LITTLE_ENDIAN);
  const keyAt = at + recordBytes(flags, 0, 0);
  const words = (flags & IS_WIDE) === 0
    ? Math.min(soughtWords, length >> 2)
    : 0;
  for (let word = 0; word < words; word++) {
    const own = view.getInt32(keyAt + 4 * word);
    const other = sought[word] ?? 0;
    if (own !== other) return own >>> 0 < other >>> 0 ? -1 : 1;
  }
  const shorter = Math.min(length, sortKey.length);
  for (let unit = 4 * words; unit < shorter; unit++) {
    const difference = unitAt(view, flags, keyAt, unit) -
      sortKey.charCodeAt(unit);
    if (difference !== 0) return difference;
  }
  return length - sortKey.length;
}

function unitAt(
  view: DataView,
  flags: number,
  keyAt: number,
  unit: number,
): number {
  return (flags & IS_WIDE) === 0
    ? view.getUint8(keyAt + unit)
    : view.getUint16(keyAt + 2 * unit, LITTLE_ENDIAN);
}

function computeFlags(
  sortKey: string,
  value: Uint8Array,
  data: KeyData,
): number {
  if (data === KEY_ONLY) return (isWide(sortKey) ? IS_WIDE : 0) | IS_KEY_ONLY;
  const { created, lease, revision, version } = data;
  const hasMetadata = created !== revision || version !== 1 || lease !== 0;
  return (isWide(sortKey) ? IS_WIDE : 0) |
    (hasMetadata ? HAS_METADATA : 0) | (isLong(value) ? IS_LONG : 0) |
    (typeof lease === "bigint" ? HAS_BIG_LEASE : 0);
}

/** Returns true if a code unit of the key needs 16 bits. */
function isWide(sortKey: string): boolean {
  let bits = 0;
  for (let at = 0; at < sortKey.length; at++) bits |= sortKey.charCodeAt(at);
  return bits > 0xff;
}

/** Returns the length of a record with a key of `units` units. */
function recordBytes(flags: number, units: number, valueBytes: number): number {
  const head = (flags & (HAS_METADATA | IS_KEY_ONLY)) === 0
    ? HEAD_BYTES
    : (flags & HAS_METADATA) === 0
    ? HEAD_BYTES_KEY_ONLY
    : HEAD_BYTES_WITH_METADATA;
  const keyBytes = (flags & IS_WIDE) === 0 ? units : 2 * units;
  return head + keyBytes + ((flags & IS_LONG) === 0 ? valueBytes : 0);
}
