/**
 * Checks untrusted CBOR before it is decoded. Limits the depth and the number
 * of items, and accepts only forms that Balsa itself writes (H134).
 *
 * @module
 */

/** Limits for an untrusted CBOR item. */
export interface CborLimits {
  /** Maximum nesting of arrays. 1 for a flat array. */
  readonly maxDepth: number;
  /** Maximum number of items, including arrays. */
  readonly maxItems: number;
}

/** The result of a scan. */
export interface CborScan {
  /** True if the item contains a non-empty byte string. */
  readonly hasBytes: boolean;
}

const HAS_BYTES: CborScan = { hasBytes: true };
const NO_BYTES: CborScan = { hasBytes: false };

/**
 * Checks that `bytes` is exactly one CBOR item within the limits. Accepts
 * unsigned safe integers (H122), byte strings and text strings of known length,
 * booleans, null and arrays. Refuses maps (H133), tags, floats and indefinite
 * lengths. Allocates only a small stack, does not recurse, and reads each item
 * head once.
 *
 * @throws {Error} If the check fails. The message contains the position.
 */
export function scanCbor(bytes: Uint8Array, limits: CborLimits): CborScan {
  const end = bytes.length;
  // Number of remaining items in each open array. The outermost "array" is the
  // input, which contains exactly one item.
  const open: number[] = [1];
  let remaining = 1;
  let items = 0;
  let hasBytes = false;
  let at = 0;
  for (;;) {
    while (remaining === 0) {
      open.pop();
      const outer = open.length;
      if (outer === 0) {
        if (at !== end) fail(`${end - at} bytes follow the item`, at);
        return hasBytes ? HAS_BYTES : NO_BYTES;
      }
      remaining = open[outer - 1] ?? 0;
    }
    remaining--;
    if (at >= end) fail("the input ends inside an item", at);
    if (++items > limits.maxItems) {
      fail(`more than ${limits.maxItems} items`, at);
    }
    const head = bytes[at] ?? 0;
    const major = head >> 5;
    if (major === 7) {
      if (head < 0xf4 || head > 0xf6) {
        fail("an unsupported value", at);
      }
      at++;
      continue;
    }
    if (major === 1 || major > 4) {
      fail(`unexpected item of type ${major}`, at);
    }
    const width = headBytes(head);
    if (width === 0 || at + width > end) fail("an item head is damaged", at);
    const value = width === 1 ? head & 31 : argument(bytes, at, width);
    if (value > Number.MAX_SAFE_INTEGER) fail("an integer above 2^53-1", at);
    at += width;
    if (major === 0) continue;
    // Each item takes at least one byte, so there cannot be more items than
    // remaining bytes.
    if (value > end - at) fail("a length exceeds the input", at);
    if (major < 4) {
      if (major === 2 && value > 0) hasBytes = true;
      at += value;
      continue;
    }
    if (open.length > limits.maxDepth) fail("arrays are nested too deeply", at);
    open[open.length - 1] = remaining;
    remaining = value;
    open.push(remaining);
  }
}

/** Returns the length of an item head, or 0 for an unsupported form. */
function headBytes(head: number): number {
  const low = head & 31;
  if (low < 24) return 1;
  return low > 27 ? 0 : 1 + (1 << (low - 24));
}

function argument(bytes: Uint8Array, at: number, width: number): number {
  let value = 0;
  for (let i = at + 1; i < at + width; i++) {
    value = value * 256 + (bytes[i] ?? 0);
  }
  return value;
}

function fail(what: string, at: number): never {
  throw new Error(`Cannot decode CBOR: ${what}, at byte ${at}`);
}
