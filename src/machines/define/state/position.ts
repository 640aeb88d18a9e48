/**
 * The `next` of a page of an index: its last entry, padded and encrypted for the
 * *scope* in which it is valid.
 *
 * A *plain* position is readable text, then a checksum of that text and of its
 * scope. Anyone can forge one, so the checksum detects only mistakes. The admin
 * app uses these, and an index accepts them if it is older than the `CursorKey`.
 *
 * Applications store positions, so neither form may change.
 *
 * @module
 */
import { HashPair } from "../../../codec/hash.ts";
import { seal, unseal } from "../../../codec/seal.ts";
import { HandlerError } from "../../../contracts/named_calls.ts";
import { MAX_KEY_LENGTH } from "../store/keys.ts";

/**
 * What a position is valid for, such as its index and direction. A scope must
 * be equal on all members, and in all releases that accept the position.
 */
export type PositionScope = readonly unknown[];

const CHECKSUM_LENGTH = 16;
/** An entry holds the values and a key, and an escape has up to six characters. */
const MAX_LENGTH = 6 * 2 * (MAX_KEY_LENGTH + 2) + CHECKSUM_LENGTH;
/**
 * An entry is padded to this size or to the next power of two, which hides the
 * length of its values.
 */
const MIN_PADDED_BYTES = 128;
const PADDING = 0xff;

const UTF8 = new TextEncoder();
const BASE64_URL = { alphabet: "base64url", omitPadding: true } as const;

/** Returns text that is safe in a URL or a header. */
export function encryptPosition(
  secret: Uint8Array,
  scope: PositionScope,
  entry: string,
): string {
  const context = UTF8.encode(JSON.stringify(scope));
  return seal(secret, context, padEntry(entry)).toBase64(BASE64_URL);
}

/** Returns the entry, or `undefined` if `position` is not valid in this scope. */
export function decryptPosition(
  secret: Uint8Array,
  scope: PositionScope,
  position: unknown,
): string | undefined {
  if (!isPlausible(position) || position.length % 4 === 1) return undefined;
  if (!/^[\w-]+$/.test(position)) return undefined;
  const sealed = Uint8Array.fromBase64(position, BASE64_URL);
  // The last character has spare bits, which decoding ignores.
  if (sealed.toBase64(BASE64_URL) !== position) return undefined;
  const padded = unseal(secret, UTF8.encode(JSON.stringify(scope)), sealed);
  return padded && unpadEntry(padded);
}

/**
 * Writes each code unit beyond ASCII as three bytes, because UTF-8 cannot
 * represent a lone surrogate.
 */
function padEntry(entry: string): Uint8Array {
  const bytes: number[] = [];
  for (let at = 0; at < entry.length; at++) {
    const code = entry.charCodeAt(at);
    if (code < 0x80) bytes.push(code);
    else bytes.push(0x80, code >>> 8, code & 0xff);
  }
  let size = MIN_PADDED_BYTES;
  while (size < bytes.length) size *= 2;
  const padded = new Uint8Array(size).fill(PADDING);
  padded.set(bytes);
  return padded;
}

function unpadEntry(padded: Uint8Array): string {
  const codes: number[] = [];
  let at = 0;
  const next = () => padded[at++] ?? PADDING;
  for (let byte; (byte = next()) !== PADDING;) {
    codes.push(byte < 0x80 ? byte : next() << 8 | next());
  }
  return String.fromCharCode(...codes);
}

function isPlausible(position: unknown): position is string {
  return typeof position === "string" && position.length <= MAX_LENGTH;
}

export function addChecksum(scope: PositionScope, text: string): string {
  const { high, low } = new HashPair(1, 2).text(JSON.stringify(scope))
    .text(text);
  return text + toHex(high >>> 16) + toHex(high) + toHex(low >>> 16) +
    toHex(low);
}

/** Formats the low 16 bits, because V8 is slow for numbers beyond 31 bits. */
function toHex(word: number): string {
  return (word & 0xffff).toString(16).padStart(4, "0");
}

/**
 * Returns the text without its checksum, or `undefined` if the checksum does
 * not match in this scope.
 */
export function removeChecksum(
  scope: PositionScope,
  checked: string,
): string | undefined {
  const text = checked.slice(0, -CHECKSUM_LENGTH);
  return addChecksum(scope, text) === checked ? text : undefined;
}

/** Like {@linkcode decryptPosition}, for a plain position. */
export function parsePlainPosition(
  scope: PositionScope,
  position: unknown,
): string | undefined {
  if (!isPlausible(position)) return undefined;
  // Every second part is a code unit in base 36.
  return removeChecksum(scope, position)?.split("~").reduce((entry, part, at) =>
    entry +
    (at % 2 === 0 ? part : String.fromCharCode(Number.parseInt(part, 36)))
  );
}

/**
 * Returns a `HandlerError`, because a bad `after` is the caller's mistake and
 * not a bug in the handler.
 */
export function invalidPosition(action: string): HandlerError {
  return new HandlerError(
    "invalidPosition",
    `${action}: \`after\` is not the \`next\` of a page of this range. Start again from the first page`,
  );
}
