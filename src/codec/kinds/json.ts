/**
 * JSON that people type or save, and that their programs send.
 *
 * @module
 */
import { findRepeatedField } from "../json_fields.ts";
import { findChangedNumber } from "../json_numbers.ts";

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
