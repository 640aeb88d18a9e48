/**
 * Abbreviates commands, results and queries for error messages.
 *
 * @module
 */
import { clip, clipStart } from "../util/clip.ts";
import { describeFound } from "../util/describe_value.ts";
import { isInstance } from "../util/realm.ts";

const MAX_LENGTH = 200;
/** With shared references, the whole text may be too long to compute. */
const MAX_WALKED_LENGTH = 1_000_000;
/** Number of characters to show before the first difference. */
const CONTEXT_LENGTH = 40;

/** Returns a value as JSON, without the properties that are `undefined`. */
export function describeData(value: unknown): string {
  return excerpt(stringify(value, { omitsUnset: true }), 0);
}

/** Returns two different values as JSON, cut so that a difference is visible. */
export function describeBoth(left: unknown, right: unknown): [string, string] {
  const [one, other] = [stringify(left), stringify(right)];
  if (Math.max(one.length, other.length) <= MAX_LENGTH) return [one, other];
  let same = 0;
  while (same < one.length && one[same] === other[same]) same++;
  const from = Math.max(0, same - CONTEXT_LENGTH);
  return [excerpt(one, from), excerpt(other, from)];
}

function excerpt(text: string, from: number): string {
  const rest = clipStart(text, text.length - from);
  return `${from > 0 ? "…" : ""}${clip(rest, MAX_LENGTH)}${
    rest.length > MAX_LENGTH ? "…" : ""
  }`;
}

function stringify(value: unknown, { omitsUnset = false } = {}): string {
  if (value === undefined) return "undefined";
  if (isInstance(value, Promise)) return "a promise";
  let room = MAX_WALKED_LENGTH;
  const abbreviate = (key: string, part: unknown) => {
    if (room < 0) return "…";
    const shown = omitsUnset && part === undefined ? part : replaced(part);
    room -= 1 + key.length + (typeof shown === "string" ? shown.length : 0);
    return shown;
  };
  try {
    return JSON.stringify(value, abbreviate) ?? String(value);
  } catch {
    return describeFound(value);
  }
}

/** Converts values that JSON would omit or change. */
function replaced(value: unknown): unknown {
  if (isInstance(value, Map) || isInstance(value, Set)) return [...value];
  if (isInstance(value, Uint8Array)) return value.toHex();
  if (typeof value === "bigint") return `${value}n`;
  if (Object.is(value, -0)) return "-0";
  const isLost = value === undefined ||
    typeof value === "number" && !Number.isFinite(value);
  return isLost ? String(value) : value;
}
