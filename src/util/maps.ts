/**
 * Counters, groups and bounded caches in a plain `Map`.
 *
 * @module
 */

/** Changes the count of `key` and returns it. A key with a count of 0 is removed. */
export function addCount<K>(map: Map<K, number>, key: K, step: number): number {
  const count = (map.get(key) ?? 0) + step;
  if (count > 0) map.set(key, count);
  else map.delete(key);
  return count;
}

/** Sets `key` as the newest entry, and evicts the oldest beyond `maxSize`. */
export function setNewest<K, V>(
  map: Map<K, V>,
  key: K,
  value: V,
  maxSize: number,
): void {
  map.delete(key);
  map.set(key, value);
  if (map.size > maxSize) map.delete(map.keys().next().value as K);
}

/**
 * Returns the value of `key`, which `create` supplies if there is none. Some
 * browsers that run the client have no `getOrInsertComputed`.
 */
export function getOrAdd<K, V>(
  map: Map<K, V>,
  key: K,
  create: () => NoInfer<V>,
): V {
  let value = map.get(key);
  if (value === undefined) map.set(key, value = create());
  return value;
}
