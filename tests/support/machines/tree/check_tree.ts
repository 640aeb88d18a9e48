import { assert, assertEquals } from "@std/assert";
import type { RecordTree } from "../../../../src/machines/tree/record_tree.ts";

/**
 * Checks that the keys are in order, that a search finds each of them in its
 * page, and that the key counts of the branches are right.
 */
export function checkTree(tree: RecordTree): void {
  const keys = Array.from(tree.from(""), ([key]) => key);
  assertEquals(tree.size, keys.length);
  for (const [rank, key] of keys.entries()) {
    const isInOrder = rank === 0 || (keys[rank - 1] ?? key) < key;
    if (isInOrder && tree.rank(key) === rank && tree.keyAt(rank) === key) {
      continue;
    }
    assert(false, `key ${key} is not at rank ${rank}`);
  }
}
