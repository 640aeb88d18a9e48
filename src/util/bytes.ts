/**
 * Helpers for bytes: copying, joining, comparison and 64-bit integers.
 *
 * @module
 */

const TWO_POW_32 = 0x1_0000_0000;

/** Returns a view of the same bytes. */
export function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Returns a copy of `bytes` with its own buffer. */
export function copyBytes(bytes: Uint8Array): Uint8Array {
  return new Uint8Array(bytes);
}

export function joinBytes(parts: readonly Uint8Array[]): Uint8Array {
  let length = 0;
  for (const part of parts) length += part.length;
  const joined = new Uint8Array(length);
  let at = 0;
  for (const part of parts) {
    joined.set(part, at);
    at += part.length;
  }
  return joined;
}

/** Compares lexicographically, as a comparator for `sort`. */
export function compareBytes(left: Uint8Array, right: Uint8Array): number {
  const shared = Math.min(left.length, right.length);
  for (let at = 0; at < shared; at++) {
    const difference = (left[at] ?? 0) - (right[at] ?? 0);
    if (difference !== 0) return difference;
  }
  return left.length - right.length;
}

/** True if both are `undefined` or have the same bytes. */
export function isSameBytes(
  left: Uint8Array | undefined,
  right: Uint8Array | undefined,
): boolean {
  if (left === undefined || right === undefined) return left === right;
  if (left.length !== right.length) return false;
  // Comparing four bytes at a time needs two views, which pay off only for long
  // arrays.
  if (left.length < 256) return compareBytes(left, right) === 0;
  const [one, other] = [viewOf(left), viewOf(right)];
  const last = left.length - 4;
  for (let at = 0; at < last; at += 4) {
    if (one.getInt32(at) !== other.getInt32(at)) return false;
  }
  return one.getInt32(last) === other.getInt32(last);
}

export function startsWith(bytes: Uint8Array, prefix: Uint8Array): boolean {
  return isSameBytes(bytes.subarray(0, prefix.length), prefix);
}

/** Writes a safe integer ≥ 0 in little-endian order. */
export function setU64(view: DataView, at: number, value: number): void {
  view.setUint32(at, value % TWO_POW_32, true);
  view.setUint32(at + 4, Math.floor(value / TWO_POW_32), true);
}

/**
 * Reads an integer in little-endian order. Damaged bytes can give a number that
 * is not a safe integer.
 */
export function getU64(view: DataView, at: number): number {
  return view.getUint32(at, true) + view.getUint32(at + 4, true) * TWO_POW_32;
}

/**
 * Reads an integer in little-endian order.
 *
 * @throws {Error} If it is not a safe integer.
 */
export function getSafeU64(view: DataView, at: number): number {
  return requireSafe(getU64(view, at));
}

/** Writes a safe integer ≥ 0 in big-endian order. */
export function setU64Be(view: DataView, at: number, value: number): void {
  view.setUint32(at, Math.floor(value / TWO_POW_32));
  view.setUint32(at + 4, value % TWO_POW_32);
}

/**
 * Reads an integer in big-endian order.
 *
 * @throws {Error} If it is not a safe integer.
 */
export function getSafeU64Be(view: DataView, at: number): number {
  return requireSafe(view.getUint32(at) * TWO_POW_32 + view.getUint32(at + 4));
}

function requireSafe(value: number): number {
  if (Number.isSafeInteger(value)) return value;
  throw new Error(`Cannot read an integer: ${value} is not a safe integer`);
}
