/**
 * A list that people type with commas.
 *
 * @module
 */
import * as z from "zod/mini";

/**
 * Splits a list such as the value of an environment variable. It trims each
 * item, and ignores a comma at the end. Any other empty item remains, because it
 * usually stands for a missing variable.
 *
 * @example
 * ```ts
 * import { splitList } from "@balsa/raft";
 * import assert from "node:assert/strict";
 *
 * assert.deepEqual(splitList("a, b,\r"), ["a", "b"]);
 * ```
 */
export function splitList(text: string): string[] {
  return withoutTrailingComma(text.split(",")).map((item) => item.trim());
}

/** Drops the blank item that `split(",")` returns for a comma at the end. */
export function withoutTrailingComma<T>(items: readonly T[]): readonly T[] {
  const last = items.at(-1);
  const isBlank = typeof last === "string" && last.trim() === "";
  return isBlank && items.length > 1 ? items.slice(0, -1) : items;
}

/** An array that may come from `split(",")`. Its `item` must trim strings. */
export function commaList<Item extends z.ZodMiniType>(
  item: Item,
): z.ZodMiniType<z.output<Item>[], readonly z.input<Item>[]> {
  const drop = (value: readonly z.input<Item>[]): unknown =>
    Array.isArray(value) ? withoutTrailingComma(value) : value;
  return z.pipe(z.transform(drop), z.array<z.ZodMiniType>(item)) as never;
}
