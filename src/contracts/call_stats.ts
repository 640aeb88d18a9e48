/**
 * Counts the calls that run on a host by name, over all of its groups. Nothing
 * but the metrics and the admin app reads the counts.
 *
 * @module
 */

/** A `statement` is named by its text, so it is private. `sql` sums them all. */
export type HandlerKind = "command" | "query" | "timer" | "sql" | "statement";

export interface CallCounts {
  calls: number;
  errors: number;
  /** Time spent in the handler or in SQLite. */
  ms: number;
  /** Rows that a handler has read, or that a statement has returned or changed. */
  rows: number;
  /** The largest fraction of a limit that one call has used. 1 is the limit. */
  limitUsed: number;
}

/** The counts of one name. */
export interface CallRecord {
  readonly kind: HandlerKind;
  readonly name: string;
  readonly total: CallCounts;
  /** The recent slots in which calls have ended, by slot number. */
  readonly slots: Map<number, CallCounts>;
}

export type TakenCalls = [HandlerKind, string, CallCounts][];

/** A member's key for its host's {@linkcode CallStats}. */
export const CALL_STATS: unique symbol = Symbol.for("@balsa/raft/call-stats");
export const MAX_CALL_NAMES = 200;
/** A name is marked once a call has used more than this fraction of a limit. */
export const NEAR_LIMIT = 0.5;
const SLOT_MS = 5_000;
/** Together, the slots cover two minutes. */
const SLOTS = 24;

export function noCalls(): CallCounts {
  return { calls: 0, errors: 0, ms: 0, rows: 0, limitUsed: 0 };
}

/** Adds `counts` to `sum`, and returns `sum`. */
export function addCalls(sum: CallCounts, counts: CallCounts): CallCounts {
  sum.calls += counts.calls;
  sum.errors += counts.errors;
  sum.ms += counts.ms;
  sum.rows += counts.rows;
  sum.limitUsed = Math.max(sum.limitUsed, Math.min(1, counts.limitUsed));
  return sum;
}

/** Returns the latest slots, oldest first. The last one is still filling. */
export function recentSlots({ slots }: CallRecord): CallCounts[] {
  const first = Math.floor(performance.now() / SLOT_MS) - SLOTS + 1;
  const read = (_: unknown, at: number) => slots.get(first + at) ?? noCalls();
  return Array.from({ length: SLOTS }, read);
}

/** Returns `undefined` for an application's stand-in for a member. */
export function findCallStats(member: object): CallStats | undefined {
  return (member as { [CALL_STATS]?: CallStats })[CALL_STATS];
}

export class CallStats {
  readonly #kinds = new Map<HandlerKind, Map<string, CallRecord>>();
  #slot = 0;

  /**
   * Beyond {@linkcode MAX_CALL_NAMES} of a kind, new names share one record.
   *
   * @param name Comes from the application's code, never from a caller.
   * @param at A recent reading of `performance.now()`, to save another one.
   */
  add(
    kind: HandlerKind,
    name: string,
    counts: CallCounts,
    at: number = performance.now(),
  ): void {
    const slot = Math.floor(at / SLOT_MS);
    if (slot > this.#slot) this.#beginSlot(slot);
    const { slots, total } = this.#kinds.get(kind)?.get(name) ??
      this.declare(kind, name);
    addCalls(total, counts);
    addCalls(slots.get(slot) ?? slots.getOrInsert(slot, noCalls()), counts);
    if (kind === "statement") this.add("sql", "(all statements)", counts, at);
  }

  /** Starts a name at 0, because Prometheus would miss its first increase. */
  declare(kind: HandlerKind, name: string): CallRecord {
    const records = this.#kinds.getOrInsertComputed(kind, () => new Map());
    if (records.size >= MAX_CALL_NAMES && !records.has(name)) name = "(other)";
    const create = () => ({ kind, name, total: noCalls(), slots: new Map() });
    return records.getOrInsertComputed(name, create);
  }

  list(): CallRecord[] {
    return [...this.#kinds.values()].flatMap((one) => [...one.values()]);
  }

  /** Returns the totals and forgets them, so that another thread can add them. */
  take(): TakenCalls {
    const taken: TakenCalls = [];
    for (const [kind, records] of this.#kinds) {
      if (kind === "sql") continue;
      for (const [name, { total }] of records) taken.push([kind, name, total]);
      records.clear();
    }
    return taken;
  }

  /** Drops old slots, and idle statements without a mark, to make room for others. */
  #beginSlot(slot: number): void {
    this.#slot = slot;
    for (const { kind, name, slots, total } of this.list()) {
      for (const old of slots.keys()) {
        if (old <= slot - SLOTS) slots.delete(old);
      }
      if (kind !== "statement" || slots.size > 0) continue;
      if (total.limitUsed <= NEAR_LIMIT) this.#kinds.get(kind)?.delete(name);
    }
  }
}
