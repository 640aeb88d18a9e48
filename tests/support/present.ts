import { assert } from "@std/assert";

/** Returns a value that the test expects to exist. */
export function present<T>(value: T | undefined): T {
  assert(value !== undefined, "Expected a value, but found undefined");
  return value;
}
