/**
 * Deep comparison of two values.
 *
 * @module
 */
import { isSameBytes } from "./bytes.ts";
import { isInstance, prototypeOf } from "./realm.ts";

/**
 * Compares plain data, dates, maps, sets and byte arrays by content. The order
 * of maps and sets matters, because it is part of a machine's state.
 */
export function isSame(left: unknown, right: unknown): boolean {
  if (Object.is(left, right)) return true;
  if (!isObject(left) || !isObject(right)) return false;
  if (prototypeOf(left) !== prototypeOf(right)) {
    return false;
  }
  if (isInstance(left, Uint8Array) && isInstance(right, Uint8Array)) {
    return isSameBytes(left, right);
  }
  if (isInstance(left, Date) && isInstance(right, Date)) {
    return Object.is(left.getTime(), right.getTime());
  }
  if (isInstance(left, Map) && isInstance(right, Map)) {
    return isSame([...left], [...right]);
  }
  if (isInstance(left, Set) && isInstance(right, Set)) {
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
