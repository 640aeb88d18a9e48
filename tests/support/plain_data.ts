/**
 * Random plain data for property tests.
 *
 * @module
 */
import { inspect } from "node:util";
import { assertEquals } from "@std/assert";
import * as fc from "fast-check";

/** Text that UTF-8 cannot carry. */
export const NOT_UTF8: readonly string[] = [
  "\ud800a:1",
  "a\udc00:1",
  "\ufeffa:1",
];

const text = fc.string({
  unit: fc.constantFrom(
    "a",
    "1",
    "ä",
    "😀",
    "\ud83d",
    "\udc00",
    "\ufeff",
    "x".repeat(70),
  ),
  maxLength: 4,
});

/** Nested values of every type that a command may contain. */
export const plainData: fc.Arbitrary<unknown> = fc.letrec((tie) => {
  const few = { maxLength: 3 };
  const list = fc.array(tie("value"), few);
  const pairs = fc.array(fc.tuple(tie("value"), tie("value")), few);
  return {
    value: fc.oneof(
      { maxDepth: 4 },
      text,
      fc.oneof(
        fc.constantFrom(null, undefined, true, false),
        fc.double(),
        fc.bigInt(),
        fc.date({
          min: new Date(-1e12),
          max: new Date(4e12),
          noInvalidDate: true,
        }),
        fc.uint8Array(),
      ),
      list,
      list.map((items) => new Set(items)),
      pairs.map((entries) => new Map(entries)),
      fc.array(fc.tuple(text, tie("value")), few).map(Object.fromEntries),
    ),
  };
}).value;

/** Returns the same `count` values in every run. */
export function plainSamples(count: number): Promise<unknown[]> {
  return fc.sample(plainData, { seed: 1, numRuns: count });
}

const WHOLE = {
  depth: null,
  maxArrayLength: null,
  maxStringLength: null,
  breakLength: Infinity,
};

/**
 * Compares content, types and order. `isDeepStrictEqual` ignores the order, and on
 * Bun it confuses the keys of a map that look alike.
 */
export function assertSameData(actual: unknown, expected: unknown): void {
  assertEquals(inspect(actual, WHOLE), inspect(expected, WHOLE));
}
