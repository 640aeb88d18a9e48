import { AssertionError, failure } from "./assertion_error.ts";

/** Any class, including abstract ones. */
// deno-lint-ignore no-explicit-any -- classes take any arguments
type AnyConstructor<T> = abstract new (...args: any[]) => T;

/** Fails unless the value is truthy. */
export function assert(value: unknown, note?: string): asserts value {
  if (!value) throw new AssertionError(note ?? "The condition is false");
}

/** Fails unless the value is falsy. */
export function assertFalse(value: unknown, note?: string): void {
  if (value) throw new AssertionError(note ?? "The condition is true");
}

/** Fails if the value is `null` or `undefined`. */
export function assertExists<T>(
  actual: T,
  note?: string,
): asserts actual is NonNullable<T> {
  if (actual !== undefined && actual !== null) return;
  throw failure(`The value is ${actual}`, note);
}

/** Fails unless the value is an instance of the class. */
export function assertInstanceOf<T>(
  actual: unknown,
  type: AnyConstructor<T>,
  note?: string,
): asserts actual is T {
  if (actual instanceof type) return;
  throw failure(
    `The value has the type ${describeType(actual)}, not ${type.name}`,
    note,
  );
}

/** Fails if the value is an instance of the class. */
export function assertNotInstanceOf<T, U>(
  actual: T,
  type: AnyConstructor<U>,
  note?: string,
): asserts actual is Exclude<T, U> {
  if (!(actual instanceof type)) return;
  throw failure(`The value has the type ${type.name}`, note);
}

/** Always fails. */
export function fail(note?: string): never {
  throw failure("The test called fail()", note);
}

/** Marks code that must not run. Always fails. */
export function unreachable(note?: string): never {
  throw failure("The test reached code that must not run", note);
}

function describeType(value: unknown): string {
  if (value === null) return "null";
  if (typeof value !== "object") return typeof value;
  return value.constructor?.name ?? "Object";
}
