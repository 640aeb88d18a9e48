/**
 * Binary search.
 *
 * @module
 */

/**
 * Returns the position of the first item that is not `isBefore`, or the length.
 * The items for which it is true must come first.
 */
export function bisect<T>(
  items: readonly T[],
  isBefore: (item: T) => boolean,
  low = 0,
): number {
  for (let high = items.length; low < high;) {
    const middle = (low + high) >>> 1;
    if (isBefore(items[middle] as T)) low = middle + 1;
    else high = middle;
  }
  return low;
}
