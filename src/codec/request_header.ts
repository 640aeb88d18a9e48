/**
 * The header that identifies a forwarded request in the log. The member that
 * forwards commands puts it before the first one. When this member applies the
 * entry, it knows where the leader has appended the commands, even if the
 * leader's response is late or lost.
 *
 * ```text
 * 0  u8   0x50, the CBOR head of 16 bytes
 * 1  u64  id of the member, big-endian
 * 9  u64  request id, big-endian
 * ```
 *
 * An entry without the header is a CBOR array, so it never begins with 0x50.
 *
 * @module
 */
import type { REQUEST_HEADER_BYTES } from "../core/message.ts";
import type { MemberId } from "../core/types.ts";

/**
 * The type annotation keeps this in sync with the space that the core reserves.
 */
const HEADER_BYTES: typeof REQUEST_HEADER_BYTES = 17;
const MARKER = 0x50;
const MEMBER_AT = 1;
const REQUEST_AT = 9;

/** Identifies one forwarded request among those of all members. */
export interface RequestHeader {
  readonly member: MemberId;
  readonly requestId: number;
}

/** Returns a copy of an encoded command with a header before it. */
export function withRequestHeader(
  data: Uint8Array,
  { member, requestId }: RequestHeader,
): Uint8Array {
  const entry = new Uint8Array(HEADER_BYTES + data.length);
  entry[0] = MARKER;
  writeInteger(entry, MEMBER_AT, member);
  writeInteger(entry, REQUEST_AT, requestId);
  entry.set(data, HEADER_BYTES);
  return entry;
}

/** Returns the header of an entry, or `undefined` if it has none. */
export function readRequestHeader(data: Uint8Array): RequestHeader | undefined {
  if (!hasHeader(data)) return undefined;
  return {
    member: readInteger(data, MEMBER_AT),
    requestId: readInteger(data, REQUEST_AT),
  };
}

/** Returns the encoded command of an entry. It shares memory with `data`. */
export function withoutRequestHeader(data: Uint8Array): Uint8Array {
  return hasHeader(data) ? data.subarray(HEADER_BYTES) : data;
}

function hasHeader(data: Uint8Array): boolean {
  return data[0] === MARKER && data.length >= HEADER_BYTES;
}

// Avoids `DataView`, which would force an off-heap buffer for each small array.

function writeInteger(bytes: Uint8Array, at: number, value: number): void {
  let rest = value;
  for (let offset = 7; offset >= 0; offset--) {
    bytes[at + offset] = rest % 256;
    rest = Math.floor(rest / 256);
  }
}

function readInteger(bytes: Uint8Array, at: number): number {
  let value = 0;
  for (let offset = 0; offset < 8; offset++) {
    value = value * 256 + (bytes[at + offset] ?? 0);
  }
  return value;
}
