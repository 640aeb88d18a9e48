import { assert } from "@std/assert";

/**
 * Returns a value with 2^60 items. Its innermost part ends an unbounded walk,
 * so that a failing test does not hang.
 */
export function bomb(double = (part: unknown): unknown => [part, part]): never {
  let reads = 0;
  let value: unknown = Object.defineProperty([0], 0, {
    get() {
      assert(++reads < 1_000_000, "The walk does not stop");
      return 0;
    },
  });
  for (let level = 0; level < 60; level++) value = double(value);
  return value as never;
}
