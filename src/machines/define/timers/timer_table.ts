/**
 * Stores the timers of a defined machine as rows, ordered by wall-clock deadline.
 * An ordinary timer is a single row. One that has failed or moved also has rows in
 * side tables, which {@linkcode TimerTable} keeps consistent.
 *
 * @module
 */
import { decodeCbor } from "../../../codec/cbor.ts";
import type { Term } from "../../../core/types.ts";
import type { Transaction } from "../state/transaction.ts";
import type { Index } from "../store/indexes.ts";
import { decodeKey, encodeKey, toBounds } from "../store/keys.ts";
import type { Store, Tables } from "../store/store.ts";

/** Maps `[dueAt, id]` to a {@linkcode TimerRow}. */
export const TIMERS = "$timers";
/** With tasks, an index gives each its own queue. The other timers are in `""`. */
export const QUEUES: Index = { name: "", id: "$queues", on: ["queue"] };
/** Maps the id of a failed or rewound timer to its new `dueAt`. */
export const POSTPONED = "$postponed";
/** Maps the id of a suspect timer to its {@linkcode Attempts}. */
const ATTEMPTS = "$attempts";
/** Maps `[name, dueAt, id]` of a timer that is set aside to its strikes. */
export const SET_ASIDE = "$setAside";
/** Maps the name of a command with timers set aside to its {@linkcode Breaker}. */
export const BREAKERS = "$breakers";
/** Has one row, the {@linkcode Clock}. */
const CLOCK = "$timerClock";
export const TIMER_TABLES: readonly string[] = [
  TIMERS,
  POSTPONED,
  ATTEMPTS,
  SET_ASIDE,
  BREAKERS,
  CLOCK,
];
const CLOCK_KEY = encodeKey("");

/** Clocks that differ by no more than this count as equal. */
export const SKEW_MS = 10_000;
const MAX_ID_LENGTH = 100;
/** What a failure adds to a timer. No quota can refuse that, so it counts upfront. */
export const RETRY_BYTES = 150;

/**
 * The command of a timer, its raw input, how often it has failed, and why.
 * `waitMs` is its delay or its latest backoff.
 */
export type TimerRow = readonly [
  name: string,
  input: unknown,
  failures: number,
  lastError: string | undefined,
  startedAt: number,
  waitMs: number,
  origin?: Origin,
];

/** What later releases need to know about the one that created a timer. */
interface Origin {
  /** The command that expects the result of this task. */
  readonly report?: string;
  /** True if it already rejected the input of this report. */
  readonly wasInvalid?: boolean;
}

/** A timer's row, joined with the side tables. */
export interface Timer {
  readonly id: string;
  readonly name: string;
  readonly input: unknown;
  readonly failures: number;
  readonly error?: string | undefined;
  readonly startedAt: number;
  readonly origin: Origin | undefined;
  readonly attempts?: Attempts | undefined;
  /**
   * Defined while the timer is set aside: how often in a row that was its own
   * fault, or 0 if it only waits because its command is paused.
   */
  readonly strikes?: number | undefined;
}

/** Why an unfinished attempt at a task does not count as a crash. */
export const EXCUSES = ["handedBack", "storeFull"] as const;
/** How many leaders have begun to run a timer, and the last one's term and excuse. */
export type Attempts = readonly [
  count: number,
  term: Term,
  excuse?: typeof EXCUSES[number],
];
export const NO_ATTEMPTS: Attempts = [0, 0];
export type AsideKey = [name: string, dueAt: number, id: string];
/** The circuit breaker of a name, which pauses all its timers. */
export type Breaker = readonly [
  culprits: number,
  pausedUntil: number,
  reason: string,
  lastCrash?: Term,
];
/**
 * An upper bound of the times at which the timers were scheduled, and the sort
 * key at which an unfinished rewind continues.
 */
type Clock = readonly [latest: number, cursor?: string];

/** Yields the time and the id of each timer in a queue, the earliest first. */
export function* scheduledTimers(
  store: Store,
  queue = "",
): Generator<readonly [dueAt: number, id: string], void> {
  const queues = store.indexes(TIMERS)?.entriesOf(QUEUES);
  const prefix = queues === undefined ? "" : encodeKey([queue]);
  for (const [key] of (queues ?? store.tree(TIMERS))?.from(prefix) ?? []) {
    if (!key.startsWith(prefix)) return;
    yield decodeKey(key.slice(prefix.length)) as [number, string];
  }
}

export function readTimer(
  store: Store,
  dueAt: number,
  id: string,
): Partial<TimerRow> {
  const row = store.get(TIMERS, encodeKey([dueAt, id]));
  return row === undefined ? [] : decodeCbor(row.value) as TimerRow;
}

export function readAttempts(store: Tables, id: string): Attempts {
  const record = store.get(ATTEMPTS, encodeKey(id));
  return record === undefined
    ? NO_ATTEMPTS
    : decodeCbor(record.value) as Attempts;
}

export function readClock(store: Tables): Clock {
  const record = store.get(CLOCK, CLOCK_KEY);
  return record === undefined ? [-Infinity] : decodeCbor(record.value) as Clock;
}

/** Returns the room that the timers may still need to record a failure. */
export function measureRetries(store: Store): number {
  const count = (table: string) => store.tree(table)?.size ?? 0;
  return RETRY_BYTES * (count(TIMERS) - count(POSTPONED));
}

export function isSetAside(store: Tables, key: AsideKey): boolean {
  return store.get(SET_ASIDE, encodeKey(key)) !== undefined;
}

export function isStartedIn(id: string, term: Term): boolean {
  return id.includes(`-${sortable(term)}`);
}

/** Returns the time for which a timer was started, or `NaN` for an invalid id. */
export function parseDeadline(id: string): number {
  return Number.parseInt(id);
}

/** Prefixes the digit count as a letter, so that "a9" sorts before "b10". */
function sortable(whole: number): string {
  const digits = String(whole);
  return (9 + digits.length).toString(36) + digits;
}

/** The timers as one call sees them. */
export class TimerTable {
  readonly #transaction: Transaction;

  constructor(transaction: Transaction) {
    this.#transaction = transaction;
  }

  /**
   * Adds a timer, and returns its id. The id begins with `dueAt`, so the row
   * can be found without an index.
   *
   * @param serial Whole numbers that increase with each timer of the group, and
   * so order the timers of one millisecond. The first is the term.
   */
  add(
    [now, dueAt]: readonly [now: number, dueAt: number],
    serial: readonly number[],
    name: string,
    input: unknown,
    origin?: Origin,
  ): string {
    const id = `${dueAt}-${serial.map(sortable).join("")}`;
    const timer = { id, name, input, failures: 0, startedAt: now, origin };
    this.#put(timer, now, dueAt);
    return id;
  }

  /** Returns a timer, unless it is due later than `dueBy`. */
  find(id: string, dueBy = Infinity): Timer | undefined {
    const dueAt = this.#dueAt(id);
    const row = dueAt <= dueBy && this.#get<TimerRow>(TIMERS, [dueAt, id]);
    if (!row) return undefined;
    const [name, input, failures, error, startedAt, , origin] = row;
    const timer = { id, name, input, failures, error, startedAt, origin };
    return {
      ...timer,
      attempts: this.#get(ATTEMPTS, id),
      strikes: this.#get(SET_ASIDE, [name, dueAt, id]),
    };
  }

  /** Replaces the timer with the same id. */
  move(timer: Timer, now: number, dueAt: number): void {
    const { attempts, error, id, name, strikes } = timer;
    this.remove(id);
    this.#put(timer, now, dueAt);
    // Only failed timers should stay where `findFailedTimers` looks.
    if (error !== undefined || dueAt !== parseDeadline(id)) {
      this.#set(POSTPONED, id, dueAt);
    }
    if (strikes !== undefined) this.#set(SET_ASIDE, [name, dueAt, id], strikes);
    if (attempts?.[0]) this.setAttempts(id, attempts);
  }

  /** Moves a timer that has not run. A pause applies again once it is due. */
  reschedule(timer: Timer, now: number, dueAt: number): void {
    this.move({ ...timer, strikes: timer.strikes || undefined }, now, dueAt);
  }

  /** Returns true if the timer existed. */
  remove(id: string): boolean {
    const dueAt = this.#dueAt(id);
    if (Number.isNaN(dueAt)) return false;
    this.#transaction.rows(ATTEMPTS).delete(encodeKey(id));
    if (this.#transaction.rows(POSTPONED).delete(encodeKey(id))) {
      const [name = ""] = this.#get<TimerRow>(TIMERS, [dueAt, id]) ?? [];
      const aside = this.#transaction.rows(SET_ASIDE);
      aside.delete(encodeKey([name, dueAt, id]));
      if (aside.first(toBounds({ prefix: [name] })) === undefined) {
        this.#transaction.rows(BREAKERS).delete(encodeKey(name));
      }
    }
    return this.#transaction.rows(TIMERS).delete(encodeKey([dueAt, id]));
  }

  setAttempts(id: string, attempts: Attempts): void {
    this.#set(ATTEMPTS, id, attempts);
  }

  getBreaker(name: string): Breaker {
    return this.#get(BREAKERS, name) ?? [0, 0, ""];
  }

  setBreaker(name: string, breaker: Breaker): void {
    this.#set(BREAKERS, name, breaker);
  }

  setClock(clock: Clock): void {
    this.#transaction.rows(CLOCK).set(CLOCK_KEY, clock);
  }

  #put(timer: Timer, now: number, dueAt: number): void {
    const { error, failures, id, input, name, origin, startedAt } = timer;
    const row = [name, input, failures, error, startedAt, dueAt - now] as const;
    this.#set(TIMERS, [dueAt, id], origin ? [...row, origin] : row);
    const clock = this.#transaction.rows(CLOCK).get(CLOCK_KEY);
    const [latest, ...cursor] = clock as Clock ?? [0];
    // The margin saves most timers this write.
    if (now > latest) this.setClock([now + SKEW_MS, ...cursor]);
  }

  /** Returns `NaN` for an invalid id. */
  #dueAt(id: string): number {
    if (id.length > MAX_ID_LENGTH) return NaN;
    return this.#get(POSTPONED, id) ?? parseDeadline(id);
  }

  #get<T>(table: string, key: unknown): T | undefined {
    return this.#transaction.rows(table).get(encodeKey(key)) as T | undefined;
  }

  #set(table: string, key: unknown, value: unknown): void {
    this.#transaction.rows(table).set(encodeKey(key), value);
  }
}
