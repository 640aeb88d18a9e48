/**
 * The timers of a defined machine. They are rows, ordered by wall-clock
 * deadline. A timer fires exactly once, because one effect both deletes its row
 * and contains the writes of its command.
 *
 * @module
 */
import { decodeKey, encodeKey } from "./keys.ts";
import type { Store } from "./store.ts";
import type { Transaction } from "./transaction.ts";
import { decodeCbor } from "../../codec/cbor.ts";

/** Maps `[dueAt, id]` to a {@linkcode Timer}. */
export const TIMERS = "$timers";
/** Maps the id of a failed timer to its new `dueAt`. */
const POSTPONED = "$postponed";

const MAX_ID_LENGTH = 100;
const FIRST_RETRY_MS = 1_000;
const LAST_RETRY_MS = 60_000;
/** Keeps the list of problems cheap if thousands of timers fail. */
const MAX_INSPECTED = 32;

/** The command of a timer, its raw input, and how often it has failed. */
export type Timer = readonly [name: string, input: unknown, failures: number];

/** Yields the time and the id of each timer, the earliest first. */
export function* scheduledTimers(
  store: Store,
): Generator<readonly [dueAt: number, id: string], void> {
  for (const [key] of store.tree(TIMERS)?.from("") ?? []) {
    yield decodeKey(key) as [number, string];
  }
}

/** Returns the commands of the oldest timers that wait for a retry. */
export function findFailedTimers(store: Store): Set<string> {
  const names: string[] = [];
  for (const [id, { value }] of store.tree(POSTPONED)?.from("") ?? []) {
    const key = encodeKey([Number(decodeCbor(value)), String(decodeKey(id))]);
    const row = store.get(TIMERS, key);
    if (row !== undefined) names.push((decodeCbor(row.value) as Timer)[0]);
    if (names.length === MAX_INSPECTED) break;
  }
  return new Set(names);
}

/** Prefixes the digit count as a letter, so that "a9" sorts before "b10". */
function sortable(whole: number): string {
  const digits = String(whole);
  return (9 + digits.length).toString(36) + digits;
}

/** The timers as one call sees them. */
export class Timers {
  readonly #transaction: Transaction;

  constructor(transaction: Transaction) {
    this.#transaction = transaction;
  }

  /**
   * Adds a timer, and returns its id. The id begins with `dueAt`, so the row
   * can be found without an index.
   *
   * @param serial Whole numbers that increase with each timer of the group, and
   * so order the timers of one millisecond.
   */
  add(
    dueAt: number,
    serial: readonly number[],
    name: string,
    input: unknown,
  ): string {
    const id = `${dueAt}-${serial.map(sortable).join("")}`;
    this.#put(dueAt, id, [name, input, 0]);
    return id;
  }

  /** Returns true if the timer existed. */
  remove(id: string): boolean {
    const dueAt = this.#dueAt(id);
    if (Number.isNaN(dueAt)) return false;
    this.#transaction.rows(POSTPONED).delete(encodeKey(id));
    return this.#transaction.rows(TIMERS).delete(encodeKey([dueAt, id]));
  }

  /** Removes and returns a timer, if it exists and is due. */
  takeDue(id: string, now: number): Timer | undefined {
    const dueAt = this.#dueAt(id);
    if (!(dueAt <= now)) return undefined;
    const timer = this.#transaction.rows(TIMERS).get(encodeKey([dueAt, id]));
    this.remove(id);
    return timer as Timer | undefined;
  }

  /** Reschedules a due timer with backoff, so that it blocks no others. */
  postpone(id: string, now: number): void {
    const timer = this.takeDue(id, now);
    if (timer === undefined) return;
    const [name, input, failures] = timer;
    const dueAt = now + Math.min(FIRST_RETRY_MS * 2 ** failures, LAST_RETRY_MS);
    this.#put(dueAt, id, [name, input, failures + 1]);
    this.#transaction.rows(POSTPONED).set(encodeKey(id), dueAt);
  }

  #put(dueAt: number, id: string, timer: Timer): void {
    this.#transaction.rows(TIMERS).set(encodeKey([dueAt, id]), timer);
  }

  /** Returns `NaN` for an invalid id. */
  #dueAt(id: string): number {
    if (id.length > MAX_ID_LENGTH) return NaN;
    const postponed = this.#transaction.rows(POSTPONED).get(encodeKey(id));
    return typeof postponed === "number" ? postponed : Number.parseInt(id);
  }
}
