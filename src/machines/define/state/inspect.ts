/**
 * What `console.log` shows for the state and its tables.
 *
 * @module
 */
import { decodeKey } from "../store/keys.ts";
import type { Rows } from "./transaction.ts";

/** The runtimes show the same number of items for an array. */
const MAX_ROWS = 100;

export const INSPECT = Symbol.for("nodejs.util.inspect.custom");

type Format = (value: unknown) => string;
type Inspect = (value: unknown, options: object) => string;

/** Makes Deno, Bun and Node print the result of `show` in place of `target`. */
export function showAs(
  target: object,
  show: (format: Format) => unknown,
): void {
  Object.defineProperty(target, INSPECT, {
    value: (depth: number, options: object, inspect: Inspect = String) =>
      show((value) => inspect(value, { ...options, depth })),
  });
}

/** Formats the first rows like a `Map`. */
export function formatTable(
  rows: Pick<Rows, "peek" | "peekKeys">,
  format: Format,
): string {
  const keys = rows.peekKeys();
  const shown = new Map<unknown, unknown>();
  for (const [key] of keys.from("")) {
    if (shown.size === MAX_ROWS) break;
    try {
      shown.set(decodeKey(key), rows.peek(key)?.value);
    } catch (error) {
      // A row whose migration fails must not fail a call that only logs it.
      shown.set(decodeKey(key), String(error));
    }
  }
  const size = keys.size > MAX_ROWS
    ? `first ${MAX_ROWS} of ${keys.size}`
    : keys.size;
  return format(shown).replace(/Map(\(\d+\))?/, `Table(${size})`);
}
