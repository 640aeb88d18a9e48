/**
 * Header compression for HTTP/2 (RFC 7541).
 *
 * @module
 */

/** Headers by their lower-case names. Repeated headers are joined by commas. */
export type Headers = ReadonlyMap<string, string>;

/** The name and the value of one header. */
export type HeaderField = readonly [string, string];

/** The static table (appendix A). Its indexes start at 1. */
const STATIC_TABLE: readonly HeaderField[] = `
:authority
:method GET
:method POST
:path /
:path /index.html
:scheme http
:scheme https
:status 200
:status 204
:status 206
:status 304
:status 400
:status 404
:status 500
accept-charset
accept-encoding gzip, deflate
accept-language
accept-ranges
accept
access-control-allow-origin
age
allow
authorization
cache-control
content-disposition
content-encoding
content-language
content-length
content-location
content-range
content-type
cookie
date
etag
expect
expires
from
host
if-match
if-modified-since
if-none-match
if-range
if-unmodified-since
last-modified
link
location
max-forwards
proxy-authenticate
proxy-authorization
range
referer
refresh
retry-after
server
set-cookie
strict-transport-security
transfer-encoding
user-agent
vary
via
www-authenticate
`.trim().split("\n").map((line) => {
  const [name = "", ...words] = line.split(" ");
  return [name, words.join(" ")];
});

/** The Huffman code length of each byte and of EOS, as base-36 digits. */
const CODE_LENGTHS =
  "dnsssssssoussussssssssusssssssss6aacd68baa8b8666555666666678f6ca" +
  "d67777777777777777777777878djde6f56565666577666567655677777fbeds" +
  "kmkkmmmnmnnnnnonoomnonnnnlmnmnnomlkmmnnlnmmolmnnllmlnmnnkmmmnmmn" +
  "qqkjmnmpqqqrrqopjlqrrqrollqqsrrrkoklmllnmmppooqnqrqqrrrrrsrrrrrq" +
  "u";

/** The symbol for the end of a string, which must not be sent. */
const EOS = 256;

/** Maximum size of the dynamic table (RFC 7541, section 4.1). */
const TABLE_BYTES = 4_096;
/** Size of a table entry in addition to its text. */
const ENTRY_BYTES = 32;
/**
 * Maximum size of a call's headers after decompression, which can turn one byte
 * into 4 KiB. Calls need far less, but proxies can add certificates.
 */
const MAX_HEADER_BYTES = 16_384;

const encoder = new TextEncoder();

/** The bytes, ordered by the length of their codes. */
const symbols: number[] = [];
/** The first code of each length, and the position of its byte. */
const firsts: {
  readonly code: number;
  readonly at: number;
  readonly count: number;
}[] = [];
let code = 0;
for (let length = 0; length <= 30; length++) {
  const at = symbols.length;
  for (let symbol = 0; symbol < CODE_LENGTHS.length; symbol++) {
    if (Number.parseInt(CODE_LENGTHS.charAt(symbol), 36) === length) {
      symbols.push(symbol);
    }
  }
  const count = symbols.length - at;
  firsts.push({ code, at, count });
  code = (code + count) * 2;
}

/** Encodes headers without compression, so the bytes can be used repeatedly. */
export function encodeHeaders(
  headers: Readonly<Record<string, string>>,
): Uint8Array {
  const bytes: number[] = [];
  for (const [name, value] of Object.entries(headers)) {
    bytes.push(0);
    for (const text of [name, value]) {
      const encoded = encoder.encode(text);
      // The prefix of a length has seven bits.
      let rest = encoded.length - 0x7f;
      if (rest < 0) bytes.push(encoded.length);
      else {
        bytes.push(0x7f);
        for (; rest >= 0x80; rest >>>= 7) bytes.push(rest & 0x7f | 0x80);
        bytes.push(rest);
      }
      bytes.push(...encoded);
    }
  }
  return new Uint8Array(bytes);
}

/** Indexes fields by their names. */
export function toHeaders(fields: readonly HeaderField[]): Headers {
  const headers = new Map<string, string>();
  for (const [name, value] of fields) {
    const before = headers.get(name);
    headers.set(name, before === undefined ? value : `${before},${value}`);
  }
  return headers;
}

/** Decodes the headers of one connection. */
export class HeaderDecoder {
  /** The dynamic table, oldest entry first. */
  readonly #table: HeaderField[] = [];
  #tableBytes = 0;
  #maxTableBytes = TABLE_BYTES;
  #block: Uint8Array = new Uint8Array();
  #at = 0;

  /** @throws {Error} If the block is malformed. The connection must then end. */
  decode(block: Uint8Array): HeaderField[] {
    this.#block = block;
    this.#at = 0;
    const fields: HeaderField[] = [];
    let bytes = 0;
    while (this.#at < block.length) {
      const first = block[this.#at] ?? 0;
      if ((first & 0xe0) === 0x20) {
        if (fields.length > 0) throw new Error("The table is resized too late");
        this.#resize(this.#integer(5));
        continue;
      }
      const field = first >= 0x80
        ? this.#entry(this.#integer(7))
        : this.#literal(first >= 0x40);
      bytes += sizeOf(field);
      if (bytes > MAX_HEADER_BYTES) {
        throw new Error(`The headers need more than ${MAX_HEADER_BYTES} bytes`);
      }
      fields.push(field);
    }
    return fields;
  }

  #literal(isAdded: boolean): HeaderField {
    const index = this.#integer(isAdded ? 6 : 4);
    const name = index === 0 ? this.#text() : this.#entry(index)[0];
    const entry = [name, this.#text()] as const;
    if (isAdded) {
      this.#table.push(entry);
      this.#tableBytes += sizeOf(entry);
      this.#evict();
    }
    return entry;
  }

  #entry(index: number): HeaderField {
    const entry = index <= STATIC_TABLE.length
      ? STATIC_TABLE[index - 1]
      : this.#table.at(STATIC_TABLE.length - index);
    if (entry === undefined) {
      throw new Error(`The header table has no entry ${index}`);
    }
    return entry;
  }

  #resize(bytes: number): void {
    if (bytes > TABLE_BYTES) throw new Error("The header table is too large");
    this.#maxTableBytes = bytes;
    this.#evict();
  }

  #evict(): void {
    while (this.#tableBytes > this.#maxTableBytes) {
      const oldest = this.#table.shift();
      if (oldest === undefined) return;
      this.#tableBytes -= sizeOf(oldest);
    }
  }

  /**
   * Reads an integer that begins in the lowest `bits` bits of the next byte
   * (section 5.1).
   */
  #integer(bits: number): number {
    const most = (1 << bits) - 1;
    let value = (this.#block[this.#at++] ?? 0) & most;
    if (value < most) return value;
    for (let shift = 0; shift < 28; shift += 7) {
      const byte = this.#block[this.#at++];
      if (byte === undefined) break;
      value += (byte & 0x7f) << shift;
      if (byte < 0x80) return value;
    }
    throw new Error("The headers contain a malformed integer");
  }

  #text(): string {
    const isCompressed = (this.#block[this.#at] ?? 0) >= 0x80;
    const length = this.#integer(7);
    const end = this.#at + length;
    if (end > this.#block.length) throw new Error("The headers are incomplete");
    const bytes = this.#block.subarray(this.#at, end);
    this.#at = end;
    return String.fromCharCode(...(isCompressed ? expand(bytes) : bytes));
  }
}

function sizeOf([name, value]: HeaderField): number {
  return name.length + value.length + ENTRY_BYTES;
}

/** Decodes the Huffman code (section 5.2). */
function expand(bytes: Uint8Array): number[] {
  const found: number[] = [];
  let code = 0;
  let length = 0;
  for (const byte of bytes) {
    for (let bit = 7; bit >= 0; bit--) {
      code = code * 2 + (byte >>> bit & 1);
      length += 1;
      const first = firsts[length];
      if (first === undefined) {
        throw new Error("The headers contain an invalid Huffman code");
      }
      if (code - first.code >= first.count) continue;
      found.push(symbols[first.at + code - first.code] ?? 0);
      code = 0;
      length = 0;
    }
  }
  // The padding is the start of EOS, which consists of ones.
  const isPadded = length < 8 && code === 2 ** length - 1;
  if (isPadded && !found.includes(EOS)) return found;
  throw new Error("The headers contain invalid Huffman padding");
}
