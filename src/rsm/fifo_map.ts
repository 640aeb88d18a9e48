/**
 * A map whose oldest entry can be removed in constant time.
 *
 * @module
 */

const PUSHES_PER_ITERATOR = 1_024;

/** A map that is also a queue. */
export class FifoMap<K, V> extends Map<K, V> {
  /**
   * Reused across calls of `shift`, because a new iterator must first skip the
   * slots of deleted entries, which is slow in a large map. It is dropped
   * periodically, since it keeps outdated internal tables alive.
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
    this.#oldest ??= this.entries();
    // An exhausted iterator would miss entries added later.
    const next = this.size > 0 ? this.#oldest.next() : undefined;
    if (next?.value === undefined) throw new RangeError("The map is empty");
    this.delete(next.value[0]);
    return next.value;
  }
}
