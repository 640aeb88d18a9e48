/**
 * A map whose oldest entry can be removed in constant time.
 *
 * @module
 */

/** The map drops its iterator after this many calls of `push`. */
const PUSHES_PER_ITERATOR = 1_024;

/** A map that is also a queue. */
export class FifoMap<K, V> extends Map<K, V> {
  /**
   * A new iterator first skips the places of deleted entries, which takes long
   * in a large map, so one iterator serves many calls of `shift`. It is dropped
   * from time to time, because it keeps outdated internal tables in memory.
   */
  #oldest: MapIterator<[K, V]> | undefined;
  #pushCount = 0;

  /** Sets an entry and makes it the newest one. */
  push(key: K, value: V): void {
    this.delete(key);
    this.set(key, value);
    if (++this.#pushCount % PUSHES_PER_ITERATOR === 0) this.#oldest = undefined;
  }

  /**
   * Removes and returns the oldest entry.
   *
   * @throws {RangeError} If the map is empty.
   */
  shift(): [K, V] {
    // An iterator that has ended would miss the entries that are added later.
    const next = this.size > 0
      ? (this.#oldest ??= this.entries()).next()
      : undefined;
    if (next?.value === undefined) throw new RangeError("The map is empty");
    this.delete(next.value[0]);
    return next.value;
  }
}
