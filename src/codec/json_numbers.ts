/**
 * Finds the numbers in a JSON text that `JSON.parse` would silently change.
 *
 * @module
 */
import { findStringEnd } from "./json_strings.ts";

/** Only a number with 16 digits, or with 3 in its exponent, can be at fault. */
const SUSPECT = /(?:^|[\s:,[])-?(?:\d{16}|[\d.]+e\+?\d{3})/i;
const NUMBER = /-?\d+(\.\d+)?(e[+-]?\d+)?/iy;
const MAX_SHOWN_LENGTH = 40;

/**
 * Describes the first integer that would be rounded, or the first number that
 * would become infinite. A fraction or an exponent marks a float, which may be
 * rounded. Takes linear time.
 */
export function findChangedNumber(json: string): string | undefined {
  if (!SUSPECT.test(json)) return undefined;
  for (let at = 0; at < json.length; at++) {
    const char = json.charAt(at);
    if (char === '"') at = findStringEnd(json, at);
    else if (char === "-" || char >= "0" && char <= "9") {
      NUMBER.lastIndex = at;
      const [text = char, fraction, exponent] = NUMBER.exec(json) ?? [];
      if (wouldChange(text, !fraction && !exponent)) return describe(text);
      at += text.length - 1;
    }
  }
  return undefined;
}

function wouldChange(text: string, isInteger: boolean): boolean {
  const value = Number(text);
  if (Math.abs(value) === Infinity) return true;
  if (!isInteger || !(Math.abs(value) > Number.MAX_SAFE_INTEGER)) return false;
  // For 2 ** 60, JavaScript writes 1152921504606847000, and Python the exact value.
  return text !== `${value}` && text !== `${BigInt(value)}`;
}

function describe(text: string): string {
  const shown = text.length > MAX_SHOWN_LENGTH
    ? `${text.slice(0, MAX_SHOWN_LENGTH)}…`
    : text;
  const digits = /[.e]/i.test(text) ? "…" : shown;
  return `the number ${shown} would become ${
    Number(text)
  }. Send it as a string, or as {"$bigint": "${digits}"} where a bigint is expected`;
}
