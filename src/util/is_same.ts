/**
 * Deep comparison of two values.
 *
 * @module
 */
import { isSameBytes } from "./bytes.ts";

/**
 * Compares plain data, dates, maps, sets and byte arrays by content. The order
 * of maps and sets matters, because it is part of a machine's state.
 */
export function isSame(left: unknown, right: unknown): boolean {
  if (Object.is(left, right)) return true;
  if (!isObject(left) || !isObject(right)) return false;
  if (Object.getPrototypeOf(left) !== Object.getPrototypeOf(right)) {
    return false;
  }
  if (left instanceof Uint8Array && right instanceof Uint8Array) {
    return isSameBytes(left, right);
  }
  if (left instanceof Date && right instanceof Date) {
    return Object.is(left.getTime(), right.getTime());
  }
  if (left instanceof Map && right instanceof Map) {
    return isSame([...left], [...right]);
  }
  if (left instanceof Set && right instanceof Set) {
    return isSame([...left], [...right]);
  }
  const names = Object.keys(left);
  return names.length === Object.keys(right).length &&
    names.every((name) =>
      Object.hasOwn(right, name) &&
      isSame(Reflect.get(left, name), Reflect.get(right, name))
    );
}

function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}
