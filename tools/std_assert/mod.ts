/**
 * Stands in for the interface of `@std/assert`, from the Deno standard library,
 * when JSR cannot be reached. The same calls pass and fail, but the code and the
 * messages are our own. `deno.offline.json` links this package, and `deno.json`
 * uses the real one.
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
  unreachable,
} from "./truth.ts";
export {
  assertIsError,
  assertRejects,
  assertThrows,
  type ErrorConstructorLike,
} from "./throwing.ts";
