/**
 * Narrows values of unknown origin, such as user input and thrown errors.
 *
 * @module
 */

/** Returns true for anything but a primitive, including a function. */
export function isObject(
  value: unknown,
): value is Readonly<Record<PropertyKey, unknown>> {
  return typeof value === "function" ||
    typeof value === "object" && value !== null;
}

export function isRecord(
  value: unknown,
): value is { readonly [name: string]: unknown } {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
