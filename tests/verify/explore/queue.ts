/**
 * The queue of states to explore, with the lowest rank first.
 *
 * @module
 */

/** A priority queue of indexes. Indexes with equal ranks keep their order. */
export class RankQueue {
  /**
   * One list per rank. The first `taken` items of a list are already removed.
   */
  readonly #lists: Map<number, { indexes: number[]; taken: number }> =
    new Map();
  /** All ranks with items, as a heap with the lowest rank on top. */
  readonly #ranks: number[] = [];

  push(index: number, rank: number): void {
    let list = this.#lists.get(rank);
    if (list === undefined) {
      list = { indexes: [], taken: 0 };
      this.#lists.set(rank, list);
      this.#raise(rank);
    }
    list.indexes.push(index);
  }

  /**
   * Removes and returns the oldest index of the lowest rank; `undefined` if the
   * queue is empty.
   */
  pop(): number | undefined {
    const rank = this.#ranks[0];
    const list = rank === undefined ? undefined : this.#lists.get(rank);
    if (rank === undefined || list === undefined) return undefined;
    const index = list.indexes[list.taken++];
    if (list.taken === list.indexes.length) {
      this.#lists.delete(rank);
      this.#lower();
    }
    return index;
  }

  #raise(rank: number): void {
    const heap = this.#ranks;
    let at = heap.push(rank) - 1;
    while (at > 0) {
      const above = (at - 1) >> 1;
      const other = heap[above] ?? 0;
      if (other <= rank) break;
      heap[at] = other;
      at = above;
    }
    heap[at] = rank;
  }

  #lower(): void {
    const heap = this.#ranks;
    const last = heap.pop();
    if (last === undefined || heap.length === 0) return;
    let at = 0;
    for (;;) {
      let below = 2 * at + 1;
      if (below >= heap.length) break;
      const right = heap[below + 1];
      if (right !== undefined && right < (heap[below] ?? 0)) below++;
      const other = heap[below] ?? 0;
      if (other >= last) break;
      heap[at] = other;
      at = below;
    }
    heap[at] = last;
  }
}
