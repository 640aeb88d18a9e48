/**
 * JSON that people type or save, and that their programs send.
 *
 * @module
 */
import { clip } from "../../util/clip.ts";
import { parseOrNull } from "../../util/parse_json.ts";
import { findStringEnd } from "../json_strings.ts";

/** Only a number with 16 digits, or with 3 in its exponent, can be at fault. */
const SUSPECT = /(?:^|[\s:,[])-?(?:\d{16}|[\d.]+e\+?\d{3})/i;
const NUMBER = /-?\d+(\.\d+)?(e[+-]?\d+)?/iy;
const MAX_SHOWN_LENGTH = 40;

/** Describes a number or a field that `JSON.parse` would silently lose. */
export function findJsonLoss(text: string): string | undefined {
  return findChangedNumber(text) ?? findRepeatedField(text);
}

/**
 * Parses JSON, and ignores a byte order mark, which `"$(cat file.json)"` keeps.
 *
 * @throws {RangeError} If a number would change, or a field is repeated.
 * @throws {SyntaxError} If the text is malformed.
 */
export function parseJsonText(text: string): unknown {
  const json = text.trim();
  const value: unknown = JSON.parse(json);
  const loss = findJsonLoss(json);
  if (loss !== undefined) throw new RangeError(loss);
  return value;
}

/**
 * Describes the first integer that would be rounded, or the first number that
 * would become infinite. A fraction or an exponent marks a float, which may be
 * rounded. Takes linear time.
 */
function findChangedNumber(json: string): string | undefined {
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
  const shown = clip(text, MAX_SHOWN_LENGTH);
  const digits = /[.e]/i.test(text) ? "…" : shown;
  return `the number ${shown} would become ${
    Number(text)
  }. Send it as a string, or as {"$bigint": "${digits}"} where a bigint is expected`;
}

/** Describes the first field that an object has twice. Takes linear time. */
function findRepeatedField(json: string): string | undefined {
  const objects: Set<unknown>[] = [];
  let [start, end] = [0, 0];
  for (let at = 0; at < json.length; at++) {
    const char = json[at];
    if (char === '"') {
      start = at + 1;
      end = at = findStringEnd(json, at);
    } else if (char === "{") objects.push(new Set());
    else if (char === "}") objects.pop();
    else if (char === ":") {
      const [fields, name] = [objects.at(-1), json.slice(start, end)];
      const key = name.includes("\\") ? parseOrNull(`"${name}"`) : name;
      if (fields === undefined || key === null) return undefined;
      // Malformed text must not make us decode one name many times.
      start = end;
      if (fields.has(key)) {
        return `the field "${clip(name, MAX_SHOWN_LENGTH)}" is repeated`;
      }
      fields.add(key);
    }
  }
  return undefined;
}
