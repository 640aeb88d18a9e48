/**
 * The `next` of a page of an index: its last entry, then a checksum of that
 * entry and of the *scope* in which it is valid. Anyone can read or forge a
 * position, so the checksum detects only mistakes. Only the range limits which
 * rows a page can return.
 *
 * Applications store positions, so their form must not change.
 *
 * @module
 */
import { HashPair } from "../../../codec/hash.ts";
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
 * The escaped form of each ASCII character. Most digits of an encoded number
 * need an escape, and a lookup table is faster than `replace` for so many.
 */
const ASCII: readonly string[] = Array.from(
  { length: 128 },
  (_, code) => escapeUnit(code),
);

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

/** Escapes the entry, so that the position is safe in a URL or a header. */
export function formatPosition(scope: PositionScope, entry: string): string {
  let text = "";
  for (let at = 0; at < entry.length; at++) {
    const code = entry.charCodeAt(at);
    text += ASCII[code] ?? escapeUnit(code);
  }
  return addChecksum(scope, text);
}

function escapeUnit(code: number): string {
  const unit = String.fromCharCode(code);
  return /[\w.-]/.test(unit) ? unit : `~${code.toString(36)}~`;
}

/** Returns the entry, or `undefined` if `position` is not valid in this scope. */
export function parsePosition(
  scope: PositionScope,
  position: unknown,
): string | undefined {
  if (typeof position !== "string" || position.length > MAX_LENGTH) {
    return undefined;
  }
  // Every second part is an escape.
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
