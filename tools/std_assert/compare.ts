import nodeAssert from "node:assert";
import { inspect, isDeepStrictEqual } from "node:util";
import { failure } from "./assertion_error.ts";

/** The default tolerance of `assertAlmostEquals`, as a share of `expected`. */
const RELATIVE_TOLERANCE = 1e-7;

/**
 * Returns true if two values are deeply equal. `0` equals `-0`, and `NaN`
 * equals itself.
 */
export function equal(a: unknown, b: unknown): boolean {
  if (typeof a === "number" && a === b) return true;
  return isDeepStrictEqual(a, b);
}

/** Fails unless both values are deeply equal. */
export function assertEquals<T>(actual: T, expected: T, note?: string): void {
  if (equal(actual, expected)) return;
  throw failure(`The values differ:\n${difference(actual, expected)}`, note);
}

/** Fails if both values are deeply equal. */
export function assertNotEquals<T>(
  actual: T,
  expected: T,
  note?: string,
): void {
  if (!equal(actual, expected)) return;
  throw failure(`Both values are ${show(actual)}`, note);
}

/** Fails unless `Object.is` returns true for both values. */
export function assertStrictEquals<T>(
  actual: unknown,
  expected: T,
  note?: string,
): asserts actual is T {
  if (Object.is(actual, expected)) return;
  throw failure(
    isDeepStrictEqual(actual, expected)
      ? `The values are two copies of ${show(actual)}`
      : `The values differ:\n${difference(actual, expected)}`,
    note,
  );
}

/** Fails if `Object.is` returns true for both values. */
export function assertNotStrictEquals<T>(
  actual: T,
  expected: T,
  note?: string,
): void {
  if (!Object.is(actual, expected)) return;
  throw failure(`Both arguments are one and the same ${show(actual)}`, note);
}

/** Fails unless the numbers differ by at most `tolerance`. */
export function assertAlmostEquals(
  actual: number,
  expected: number,
  tolerance?: number,
  note?: string,
): void {
  const limit = tolerance ?? Math.abs(expected) * RELATIVE_TOLERANCE;
  const distance = equal(actual, expected) ? 0 : Math.abs(actual - expected);
  if (distance === 0 || (distance < Infinity && distance <= limit)) return;
  throw failure(`${actual} is more than ${limit} away from ${expected}`, note);
}

/** Fails unless `actual` contains every element of `expected`. */
export function assertArrayIncludes<T>(
  actual: ArrayLike<T>,
  expected: ArrayLike<T>,
  note?: string,
): void {
  const have = Array.from(actual);
  const missing = Array.from(expected).filter((wanted) =>
    !have.some((value) => equal(value, wanted))
  );
  if (missing.length === 0) return;
  throw failure(`${show(have)} lacks the elements ${show(missing)}`, note);
}

/** Fails unless `actual` has equal values for all properties of `expected`. */
export function assertObjectMatch(
  actual: Record<PropertyKey, unknown>,
  expected: Record<PropertyKey, unknown>,
  note?: string,
): void {
  assertEquals<unknown>(project(actual, expected), expected, note);
}

/** Fails unless `actual` contains `expected`. */
export function assertStringIncludes(
  actual: string,
  expected: string,
  note?: string,
): void {
  if (actual.includes(expected)) return;
  throw failure(`The text lacks "${expected}":\n${actual}`, note);
}

/** Fails unless `actual` matches `expected`. */
export function assertMatch(
  actual: string,
  expected: RegExp,
  note?: string,
): void {
  if (expected.test(actual)) return;
  throw failure(`The text has no match for ${expected}:\n${actual}`, note);
}

/** Fails if `actual` matches `expected`. */
export function assertNotMatch(
  actual: string,
  expected: RegExp,
  note?: string,
): void {
  if (!expected.test(actual)) return;
  throw failure(`The text has a match for ${expected}:\n${actual}`, note);
}

/** Fails unless `actual > expected`. */
export function assertGreater<T>(actual: T, expected: T, note?: string): void {
  if (actual > expected) return;
  throw failure(`${show(actual)} is not above ${show(expected)}`, note);
}

/** Fails unless `actual >= expected`. */
export function assertGreaterOrEqual<T>(
  actual: T,
  expected: T,
  note?: string,
): void {
  if (actual >= expected) return;
  throw failure(`${show(actual)} is not at least ${show(expected)}`, note);
}

/** Fails unless `actual < expected`. */
export function assertLess<T>(actual: T, expected: T, note?: string): void {
  if (actual < expected) return;
  throw failure(`${show(actual)} is not below ${show(expected)}`, note);
}

/** Fails unless `actual <= expected`. */
export function assertLessOrEqual<T>(
  actual: T,
  expected: T,
  note?: string,
): void {
  if (actual <= expected) return;
  throw failure(`${show(actual)} is not at most ${show(expected)}`, note);
}

function show(value: unknown): string {
  return inspect(value, { depth: 8, breakLength: 100 });
}

function difference(actual: unknown, expected: unknown): string {
  try {
    nodeAssert.deepStrictEqual(actual, expected);
  } catch (error) {
    if (error instanceof Error) return error.message;
  }
  return `${show(actual)} !== ${show(expected)}`;
}

/** Returns the part of `actual` whose properties exist in `expected`. */
function project(actual: unknown, expected: unknown): unknown {
  if (Array.isArray(actual) && Array.isArray(expected)) {
    return actual.map((element, index) => project(element, expected[index]));
  }
  if (!isPlain(actual) || !isPlain(expected)) return actual;
  const part: Record<PropertyKey, unknown> = {};
  for (const key of Reflect.ownKeys(expected)) {
    if (key in actual) part[key] = project(actual[key], expected[key]);
  }
  return part;
}

function isPlain(value: unknown): value is Record<PropertyKey, unknown> {
  if (typeof value !== "object" || value === null) return false;
  return Object.getPrototypeOf(value) === Object.prototype;
}
