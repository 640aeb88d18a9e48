/**
 * Finds the ranges that contain a key.
 *
 * @module
 */
import { hashInteger } from "../../codec/hash.ts";
import type { SortRange } from "./key_order.ts";

interface Node<T> extends SortRange {
  /** Orders the nodes with the same `from`. */
  readonly id: number;
  readonly priority: number;
  readonly value: T;
  /** The highest `to` in this subtree. */
  end: string;
  left: Tree<T>;
  right: Tree<T>;
}

type Tree<T> = Node<T> | undefined;

/** An interval tree, balanced as a treap. The ranges may overlap or repeat. */
export class RangeIndex<T> {
  #root: Tree<T>;
  #nextId = 0;

  /** Returns a function that removes the entry again. O(log n). */
  add({ from, to }: SortRange, value: T): () => void {
    const id = this.#nextId++;
    const node: Node<T> = {
      from,
      to,
      id,
      priority: hashInteger(id) >>> 2,
      value,
      end: to,
      left: undefined,
      right: undefined,
    };
    this.#root = insert(this.#root, node);
    return () => {
      this.#root = remove(this.#root, node);
    };
  }

  /** Returns the values whose ranges contain a key. O(log n) for each. */
  find(sortKey: string): T[] {
    const found: T[] = [];
    collect(this.#root, sortKey, found);
    return found;
  }
}

function collect<T>(tree: Tree<T>, sortKey: string, found: T[]): void {
  for (; tree !== undefined && sortKey < tree.end; tree = tree.right) {
    collect(tree.left, sortKey, found);
    if (sortKey < tree.from) return;
    if (sortKey < tree.to) found.push(tree.value);
  }
}

function insert<T>(tree: Tree<T>, node: Node<T>): Node<T> {
  if (tree === undefined) return node;
  const side = sideOf(tree, node);
  const child = tree[side] = insert(tree[side], node);
  if (child.priority <= tree.priority) return update(tree);
  const other = side === "left" ? "right" : "left";
  tree[side] = child[other];
  child[other] = update(tree);
  return update(child);
}

function remove<T>(tree: Tree<T>, node: Node<T>): Tree<T> {
  if (tree === undefined) return undefined;
  if (tree === node) return join(node.left, node.right);
  const side = sideOf(tree, node);
  tree[side] = remove(tree[side], node);
  return update(tree);
}

/** All nodes of `left` must come before those of `right`. */
function join<T>(left: Tree<T>, right: Tree<T>): Tree<T> {
  if (left === undefined || right === undefined) return left ?? right;
  if (left.priority > right.priority) {
    left.right = join(left.right, right);
    return update(left);
  }
  right.left = join(left, right.left);
  return update(right);
}

function sideOf<T>(parent: Node<T>, { from, id }: Node<T>): "left" | "right" {
  const isBefore = from === parent.from ? id < parent.id : from < parent.from;
  return isBefore ? "left" : "right";
}

function update<T>(node: Node<T>): Node<T> {
  const { left, right, to } = node;
  node.end = left !== undefined && left.end > to ? left.end : to;
  if (right !== undefined && right.end > node.end) node.end = right.end;
  return node;
}
