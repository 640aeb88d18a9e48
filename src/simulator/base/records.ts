/**
 * A type guard for the untyped values that users pass in.
 *
 * @module
 */

export function isRecord(
  value: unknown,
): value is { readonly [name: string]: unknown } {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
