/**
 * Finds the first key that differs between two members whose checksums differ.
 *
 * Both members capture the items of their machines at the same log entry. The
 * member with the wrong state sends a checksum for each block of items. The
 * other member responds with the first block that differs. The members compute
 * the checksums of the blocks only during a search. The search therefore does
 * not make writes slower.
 *
 * @module
 */
import type { EntryId, LogIndex, MemberId } from "../../core/types.ts";
import type {
  BlocksEntry,
  CompareEntry,
  ItemsEntry,
} from "../../rsm/control_entries.ts";
import { hashValue } from "../../codec/value_hash.ts";
import type { ComparableMachine } from "../../rsm/outcomes.ts";
import type { OwnCalls } from "../calls/calls.ts";
import type { MemberContext } from "../context/context.ts";

/**
 * Number of items in a block. The last block of a state has fewer items, and may
 * be empty.
 */
const BLOCK_ITEMS = 256;

/**
 * Longest duration of a search in milliseconds. Both members then release the
 * captured items.
 */
const SEARCH_MS = 5_000;

/** The key and the checksum of each item. */
type Block = ItemsEntry["items"];

type Item = readonly [key: string, value: unknown];

/** The items of this member at a `compare` entry. */
interface Capture {
  readonly control: CompareEntry;
  readonly items: Iterable<Item>;
}

/** The searches in which one member takes part. */
export class DifferenceSearch {
  readonly #context: MemberContext;
  readonly #calls: OwnCalls;
  /** By the index of the `compare` entry. */
  readonly #captures = new Map<LogIndex, Capture>();
  readonly #timers = new Set<number>();
  /** Set if the state of this member is wrong. */
  #onEnd: ((difference: string) => void) | undefined;

  constructor(context: MemberContext, calls: OwnCalls) {
    this.#context = context;
    this.#calls = calls;
  }

  /**
   * Compares the wrong state of this member with that of `other`. Calls `onEnd`
   * with a sentence about the first key that differs. The sentence is empty if
   * no key differs or if the search takes too long.
   */
  start(other: MemberId, onEnd: (difference: string) => void): void {
    this.#onEnd = onEnd;
    this.#later(() => onEnd(""));
    const { id } = this.#context;
    this.#calls.proposeControlEntry({ type: "compare", member: id, other });
  }

  /**
   * Called when the machine has reached the log entry that contains `control`.
   */
  reached(
    control: CompareEntry | BlocksEntry | ItemsEntry,
    { index }: EntryId,
    machine: ComparableMachine,
  ): void {
    if (control.type === "compare") {
      return this.#capture(control, index, machine);
    }
    const capture = this.#captures.get(control.index);
    if (capture === undefined) return;
    const isOwn = capture.control.member === this.#context.id;
    if (control.type === "blocks" && !isOwn) this.#sendItems(control);
    if (control.type === "items" && isOwn) {
      this.#compare(control, capture.control.other);
    }
  }

  /** Ends all searches. */
  stop(): void {
    for (const timer of this.#timers) this.#context.clock.clearTimer(timer);
    this.#timers.clear();
    this.#captures.clear();
  }

  #capture(
    control: CompareEntry,
    index: LogIndex,
    machine: ComparableMachine,
  ): void {
    const { id } = this.#context;
    const isOwn = control.member === id;
    if (isOwn ? this.#onEnd === undefined : control.other !== id) return;
    const items = unlessItFails(() => machine.items?.());
    if (items === undefined) return;
    this.#captures.set(index, { control, items });
    this.#later(() => this.#captures.delete(index));
    if (!isOwn) return;
    const checksums: number[] = [];
    this.#eachBlock(index, (block) => {
      checksums.push(hashValue(block));
      if (isLast(block)) {
        this.#calls.proposeControlEntry({ type: "blocks", index, checksums });
      }
    });
  }

  /**
   * Sends the first block that differs. If no block differs, sends the last
   * block.
   */
  #sendItems({ checksums, index }: BlocksEntry): void {
    this.#eachBlock(index, (block, from) => {
      const isEqual = hashValue(block) === checksums[from / BLOCK_ITEMS];
      if (isEqual && !isLast(block)) return;
      this.#calls.proposeControlEntry({
        type: "items",
        index,
        from,
        items: block,
      });
      return "done";
    });
  }

  #compare({ from, index, items }: ItemsEntry, other: MemberId): void {
    const missing = new Set(items.map(([key]) => key));
    let own: Block = [];
    this.#eachBlock(index, (block, start) => {
      if (start === from) own = block;
      for (const [key] of block) missing.delete(key);
      if (isLast(block)) {
        this.#onEnd?.(describeDifference({ items, missing, other, own }));
      }
    });
  }

  /**
   * Calls `visit` for each captured block until it returns `done`. Handles one
   * block per turn, so that the host can do other work in between.
   */
  #eachBlock(
    index: LogIndex,
    visit: (block: Block, from: number) => "done" | void,
  ): void {
    const items = unlessItFails(() =>
      this.#captures.get(index)?.items[Symbol.iterator]()
    );
    let from = 0;
    const step = () => {
      if (items === undefined || !this.#captures.has(index)) return;
      const block = unlessItFails(() => nextBlock(items));
      if (block === undefined) return;
      if (visit(block, from) === "done" || isLast(block)) return;
      from += block.length;
      this.#context.inTurn(step);
    };
    this.#context.inTurn(step);
  }

  /** Runs `work` at the end of the search. */
  #later(work: () => void): void {
    const { clock } = this.#context;
    const timer = clock.setTimer(() => {
      this.#timers.delete(timer);
      this.#context.inTurn(work);
    }, SEARCH_MS);
    this.#timers.add(timer);
  }
}

function nextBlock(items: Iterator<Item>): Block {
  const block: [key: string, checksum: number][] = [];
  while (block.length < BLOCK_ITEMS) {
    const next = items.next();
    if (next.done === true) break;
    // A machine in plain JavaScript may return a number as the key.
    const key = String(next.value[0]);
    block.push([key, hashValue(next.value)]);
  }
  return block;
}

function isLast(block: Block): boolean {
  return block.length < BLOCK_ITEMS;
}

/**
 * Returns `undefined` if the machine throws. The search then fails, but a member
 * with a correct state must continue.
 */
function unlessItFails<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}

/** Compares the same block of two members. */
function describeDifference({ items, missing, other, own }: {
  /** The block of the member `other`. */
  readonly items: Block;
  /** The keys of `items` that do not exist on this member. */
  readonly missing: ReadonlySet<string>;
  readonly other: MemberId;
  /** The block of this member. */
  readonly own: Block;
}): string {
  const describe = (key: string, how: string) =>
    `The first key that differs is ${JSON.stringify(key)}: ${how}`;
  for (let at = 0; at < BLOCK_ITEMS; at++) {
    const [key, checksum] = items[at] ?? [];
    const [ownKey, ownChecksum] = own[at] ?? [];
    if (key !== undefined && missing.has(key)) {
      return describe(key, `it exists on member ${other}, but not here`);
    }
    if (ownKey === undefined) break;
    if (ownKey !== key) {
      return describe(ownKey, `it exists here, but not on member ${other}`);
    }
    if (ownChecksum !== checksum) {
      return describe(key, `it has another value here than on member ${other}`);
    }
  }
  return "";
}
