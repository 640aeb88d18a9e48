/**
 * A replacement for `@std/assert` when JSR cannot be reached. It has the same
 * names and results, and uses `node:assert`. `deno.offline.json` links this
 * package. `deno.json` uses the real one.
 *
 * @module
 */
export { AssertionError } from "./assertion_error.ts";
export {
  assertAlmostEquals,
  assertArrayIncludes,
  assertEquals,
  assertGreater,
  assertGreaterOrEqual,
  assertLess,
  assertLessOrEqual,
  assertMatch,
  assertNotEquals,
  assertNotMatch,
  assertNotStrictEquals,
  assertObjectMatch,
  assertStrictEquals,
  assertStringIncludes,
  equal,
} from "./compare.ts";
export {
  assert,
  assertExists,
  assertFalse,
  assertInstanceOf,
  assertNotInstanceOf,
  fail,
  unimplemented,
  unreachable,
} from "./truth.ts";
export {
  assertIsError,
  assertRejects,
  assertThrows,
  type ErrorConstructorLike,
} from "./throwing.ts";
