/**
 * The states found so far, without states that are covered by others.
 *
 * State A covers state B if their members are in the same states, A has all of
 * B's messages in flight, and A has used no more of any budget.
 *
 * Delivered messages stay in flight, since the network may duplicate them.
 * Every step from B is therefore also possible from A, and B can be pruned.
 *
 * @module
 */
import { isWithin } from "./budget.ts";
import type { Mailbox } from "./mailbox.ts";
import { RowList, RowSet } from "./state_set.ts";

/** Columns of the rows in `#links`. */
const PARENT = 0;
const NEXT = 1;
const COVERED = 2;
const DEPTH = 3;
const COLUMNS = 4;

/** The set of states. Adding a state removes the states that it covers. */
export class Cover {
  readonly #mailboxes: readonly Mailbox[];
  readonly #states: RowList;
  readonly #links: RowList = new RowList(COLUMNS);
  /** The combinations of member states, without messages. */
  readonly #cores: RowSet;
  /**
   * For each combination in `#cores`, the start of the list of its states: 1 +
   * the index of the newest state, or 0 if the list is empty.
   */
  readonly #heads: number[] = [];
  readonly #link: Uint32Array = new Uint32Array(COLUMNS);
  /** Number of states that were removed because another state covers them. */
  covered = 0;
  /** Largest number of steps from the start to a state. */
  depth = 0;

  constructor(mailboxes: readonly Mailbox[]) {
    this.#mailboxes = mailboxes;
    this.#states = new RowList(2 * mailboxes.length + 1);
    this.#cores = new RowSet(mailboxes.length);
  }

  /** Number of states that were ever added. */
  get size(): number {
    return this.#states.size;
  }

  /** Number of combinations of member states. */
  get coreCount(): number {
    return this.#cores.size;
  }

  /**
   * Adds a state, unless another one covers it.
   *
   * @param parent Index of the previous state.
   * @returns True if the state was added.
   */
  add(row: Uint32Array, parent: number): boolean {
    const core = this.#cores.numberOf(row);
    let before = -1;
    for (let at = this.#heads[core] ?? 0; at !== 0;) {
      const index = at - 1;
      if (this.#covers(index, row)) return false;
      at = this.#links.get(index, NEXT);
      if (!this.#isCoveredBy(index, row)) before = index;
      else {
        this.#links.set(index, COVERED, 1);
        this.covered++;
        if (before < 0) this.#heads[core] = at;
        else this.#links.set(before, NEXT, at);
      }
    }
    this.#link[PARENT] = parent;
    this.#link[NEXT] = this.#heads[core] ?? 0;
    const depth = this.size === 0 ? 0 : this.#links.get(parent, DEPTH) + 1;
    this.#link[DEPTH] = depth;
    this.depth = Math.max(this.depth, depth);
    this.#states.push(row);
    this.#links.push(this.#link);
    this.#heads[core] = this.#states.size;
    return true;
  }

  /** Returns true if this state is covered by a known one. */
  isKnown(row: Uint32Array): boolean {
    const core = this.#cores.numberOf(row);
    for (let at = this.#heads[core] ?? 0; at !== 0;) {
      if (this.#covers(at - 1, row)) return true;
      at = this.#links.get(at - 1, NEXT);
    }
    return false;
  }

  /** Returns true if a later state covers this one. */
  isCovered(index: number): boolean {
    return this.#links.get(index, COVERED) === 1;
  }

  /** Copies a state to `row`. */
  read(index: number, row: Uint32Array): void {
    this.#states.read(index, row);
  }

  /** Returns the index of the state from which the search reached this one. */
  parentOf(index: number): number {
    return this.#links.get(index, PARENT);
  }

  #covers(index: number, row: Uint32Array): boolean {
    const width = this.#mailboxes.length;
    const used = this.#states.get(index, 2 * width);
    if (!isWithin(used, row[2 * width] ?? 0)) return false;
    for (let i = 0; i < width; i++) {
      const other = this.#states.get(index, width + i);
      const mailbox = this.#mailboxes[i];
      if (mailbox?.isSubset(row[width + i] ?? 0, other) !== true) return false;
    }
    return true;
  }

  #isCoveredBy(index: number, row: Uint32Array): boolean {
    const width = this.#mailboxes.length;
    const used = this.#states.get(index, 2 * width);
    if (!isWithin(row[2 * width] ?? 0, used)) return false;
    for (let i = 0; i < width; i++) {
      const other = this.#states.get(index, width + i);
      const mailbox = this.#mailboxes[i];
      if (mailbox?.isSubset(other, row[width + i] ?? 0) !== true) return false;
    }
    return true;
  }
}
