/**
 * Stores the timers of a defined machine as rows, ordered by wall-clock deadline.
 * An ordinary timer is a single row. One that has failed or moved also has rows in
 * side tables, which {@linkcode TimerTable} keeps consistent.
 *
 * @module
 */
import type { Term } from "../../../core/types.ts";
import type { Rows, StoreTransaction } from "../state/transaction.ts";
import type { Index } from "../store/indexes.ts";
import { decodeKey, encodeKey, toBounds } from "../store/keys.ts";
import { META, readRow, type Store, type Tables } from "../store/store.ts";

/** Maps `[dueAt, id]` to a {@linkcode TimerRow}. */
export const TIMERS = "$timers";
/**
 * If the machine has tasks, this index gives each task name its own queue. The
 * timers of commands are in the queue `""`.
 */
export const QUEUES: Index = { name: "", id: "$queues", on: ["queue"] };
/** Maps the id of a failed or rewound timer to its new `dueAt`. */
export const POSTPONED = "$postponed";
/** Maps the id of a suspect timer to its {@linkcode Attempts}. */
const ATTEMPTS = "$attempts";
/** Maps `[name, dueAt, id]` of a quarantined timer to its quarantine count. */
export const QUARANTINE = "$quarantine";
/** Maps a command with quarantined timers to its {@linkcode Breaker}. */
export const BREAKERS = "$breakers";
/** Has one row, the {@linkcode ScheduleClock}. */
const CLOCK = "$timerClock";
export const TIMER_TABLES: readonly string[] = [
  TIMERS,
  POSTPONED,
  ATTEMPTS,
  QUARANTINE,
  BREAKERS,
  CLOCK,
];
const CLOCK_KEY = encodeKey("");

/** Clocks that differ by no more than this count as equal. */
export const SKEW_MS = 10_000;
const MAX_ID_LENGTH = 100;
/**
 * The bytes that a failure adds to a timer. Recording a failure cannot be
 * refused, so these bytes count toward the quota from the start.
 */
export const RETRY_BYTES = 150;

/** The command of a timer, its raw input, how often it has failed, and why. */
export interface TimerRow {
  readonly name: string;
  readonly input: unknown;
  readonly failures: number;
  readonly error?: string | undefined;
  readonly startedAt: number;
  /** The timer's delay, or its latest backoff after a failure. */
  readonly waitMs: number;
  readonly origin: Origin | undefined;
}

/** What later releases and restored copies need to know about a timer's creation. */
interface Origin {
  /** The ID of the release, if its schema keeps every property of the input. */
  readonly release?: string | undefined;
  /** The history ID at that time, unless it was the group's first. */
  readonly history?: string;
  /** The command that expects the result of this task. */
  readonly report?: string | undefined;
  /** True for a report whose input even the creating release rejected. */
  readonly wasInvalid?: true | undefined;
}

/** A timer's row, joined with the side tables. */
export interface Timer extends Omit<TimerRow, "waitMs"> {
  readonly id: string;
  readonly attempts?: Attempts | undefined;
  /**
   * Defined while the timer is quarantined: how many times in a row its own
   * failures have quarantined it, or 0 if it only waits because its command is
   * paused.
   */
  readonly quarantines?: number | undefined;
}

/** Why an unfinished attempt at a task does not count as a crash. */
export const SUSPENSIONS = ["handedBack", "storeFull"] as const;
/** How many leaders have begun to run a timer, and the state of the last attempt. */
export interface Attempts {
  readonly count: number;
  readonly term: Term;
  readonly suspension?: typeof SUSPENSIONS[number] | undefined;
}
export const NO_ATTEMPTS: Attempts = { count: 0, term: 0 };
export type QuarantineKey = [name: string, dueAt: number, id: string];
/** The circuit breaker of a command or task, which pauses all its timers. */
interface Breaker {
  readonly crashCount: number;
  readonly pausedUntil: number;
  readonly reason: string;
  readonly lastCrash?: Term | undefined;
}
/**
 * An upper bound of the times at which the timers were scheduled, and the sort
 * key at which an unfinished rewind continues.
 */
type ScheduleClock = {
  readonly latest: number;
  readonly cursor?: string | undefined;
};

/** Rows are stored as arrays, which omit an absent last field. */
function encodeRow(fields: unknown[], last: unknown): unknown[] {
  return last === undefined ? fields : [...fields, last];
}

export function decodeTimerKey(key: string): { dueAt: number; id: string } {
  const [dueAt, id] = decodeKey(key) as [number, string];
  return { dueAt, id };
}

export function decodeTimer(row: unknown): TimerRow {
  const [name, input, failures, error, startedAt, waitMs, origin] =
    row as unknown[];
  return {
    name,
    input,
    failures,
    error,
    startedAt,
    waitMs,
    origin,
  } as TimerRow;
}

function decodeAttempts(row: unknown = [0, 0]): Attempts {
  const [count, term, suspension] = row as unknown[];
  return { count, term, suspension } as Attempts;
}

function decodeBreaker(row: unknown = [0, 0, ""]): Breaker {
  const [crashCount, pausedUntil, reason, lastCrash] = row as unknown[];
  return { crashCount, pausedUntil, reason, lastCrash } as Breaker;
}

function decodeClock(row: unknown): ScheduleClock {
  const [latest, cursor] = row as [number, string?];
  return { latest, cursor };
}

/** Yields the time and the id of each timer in a queue, the earliest first. */
export function* scheduledTimers(
  store: Store,
  queue = "",
): Generator<{ dueAt: number; id: string }, void> {
  const queues = store.indexes(TIMERS)?.entriesOf(QUEUES);
  const prefix = queues === undefined ? "" : encodeKey([queue]);
  for (const [key] of (queues ?? store.tree(TIMERS))?.from(prefix) ?? []) {
    if (!key.startsWith(prefix)) return;
    yield decodeTimerKey(key.slice(prefix.length));
  }
}

export function readTimer(
  store: Store,
  dueAt: number,
  id: string,
): Partial<TimerRow> {
  return decodeTimer(readRow(store, TIMERS, encodeKey([dueAt, id])) ?? []);
}

export function readAttempts(store: Tables, id: string): Attempts {
  return decodeAttempts(readRow(store, ATTEMPTS, encodeKey(id)));
}

export function readBreaker(store: Tables, name: string): Breaker {
  return decodeBreaker(readRow(store, BREAKERS, encodeKey(name)));
}

export function readClock(store: Tables): ScheduleClock {
  return decodeClock(readRow(store, CLOCK, CLOCK_KEY) ?? [-Infinity]);
}

/**
 * Returns the bytes reserved for the timers that have not recorded a failure
 * yet.
 */
export function measureRetries(store: Store): number {
  const count = (table: string) => store.tree(table)?.size ?? 0;
  return RETRY_BYTES * (count(TIMERS) - count(POSTPONED));
}

export function isQuarantined(store: Tables, key: QuarantineKey): boolean {
  return store.get(QUARANTINE, encodeKey(key)) !== undefined;
}

export function isStartedIn(id: string, term: Term): boolean {
  return id.includes(`-${sortable(term)}`);
}

/** Returns a timer's original deadline, or `NaN` for an invalid id. */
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
  readonly #transaction: StoreTransaction;
  readonly #historyId: string | null;

  /** @param historyId Tells apart the timers that clones of one group add. */
  constructor(transaction: StoreTransaction, historyId: string | null = null) {
    this.#transaction = transaction;
    this.#historyId = historyId;
  }

  get meta(): Rows {
    return this.#transaction.rows(META);
  }

  /**
   * Adds a timer, and returns its id. The id begins with `dueAt`, so the row
   * can be found without an index.
   *
   * @param serial Whole numbers that increase with each timer of the group, and
   * so order the timers of one millisecond. The first is the term.
   */
  add(
    { now, dueAt }: { now: number; dueAt: number },
    serial: readonly number[],
    name: string,
    input: unknown,
    facts: Origin = {},
  ): string {
    const id = `${dueAt}-${serial.map(sortable).join("")}`;
    const history = this.#historyId;
    if (history !== null && history !== this.#transaction.rows(TIMERS).origin) {
      facts = { ...facts, history };
    }
    const known = Object.entries(facts).filter(([, fact]) =>
      fact !== undefined
    );
    const origin = known.length > 0 ? Object.fromEntries(known) : undefined;
    const timer = { id, name, input, failures: 0, startedAt: now, origin };
    this.#put(timer, now, dueAt);
    return id;
  }

  /** Returns a timer, unless it is due later than `dueBy`. */
  find(id: string, dueBy = Infinity): Timer | undefined {
    const dueAt = this.#dueAt(id);
    const row = dueAt <= dueBy && this.#get(TIMERS, [dueAt, id]);
    if (!row) return undefined;
    const timer = decodeTimer(row);
    const attempts = decodeAttempts(this.#get(ATTEMPTS, id));
    const quarantines = this.#get<number>(QUARANTINE, [timer.name, dueAt, id]);
    return { ...timer, id, attempts, quarantines };
  }

  /** Replaces the timer with the same id. */
  move(timer: Timer, now: number, dueAt: number): void {
    const { attempts, error, id, name, quarantines } = timer;
    this.remove(id);
    this.#put(timer, now, dueAt);
    // `listFailedTimers` reads only the first rows of `POSTPONED`, so leave out
    // a healthy timer that is back at its original deadline.
    if (error !== undefined || dueAt !== parseDeadline(id)) {
      this.#set(POSTPONED, id, dueAt);
    }
    if (quarantines !== undefined) {
      this.#set(QUARANTINE, [name, dueAt, id], quarantines);
    }
    if (attempts?.count) this.setAttempts(id, attempts);
  }

  /**
   * Moves a timer that has not run. If its command is paused, the pause is
   * checked again when the timer is due.
   */
  reschedule(timer: Timer, now: number, dueAt: number): void {
    const quarantines = timer.quarantines || undefined;
    this.move({ ...timer, quarantines }, now, dueAt);
  }

  /** Returns true if the timer existed. */
  remove(id: string): boolean {
    const dueAt = this.#dueAt(id);
    if (Number.isNaN(dueAt)) return false;
    this.#transaction.rows(ATTEMPTS).delete(encodeKey(id));
    if (this.#transaction.rows(POSTPONED).delete(encodeKey(id))) {
      const { name = "" } = decodeTimer(this.#get(TIMERS, [dueAt, id]) ?? []);
      const quarantine = this.#transaction.rows(QUARANTINE);
      quarantine.delete(encodeKey([name, dueAt, id]));
      if (quarantine.first(toBounds({ prefix: [name] })) === undefined) {
        this.#transaction.rows(BREAKERS).delete(encodeKey(name));
      }
    }
    return this.#transaction.rows(TIMERS).delete(encodeKey([dueAt, id]));
  }

  setAttempts(id: string, { count, term, suspension }: Attempts): void {
    this.#set(ATTEMPTS, id, encodeRow([count, term], suspension));
  }

  getBreaker(name: string): Breaker {
    return decodeBreaker(this.#get(BREAKERS, name));
  }

  setBreaker(name: string, breaker: Breaker): void {
    const fields = [breaker.crashCount, breaker.pausedUntil, breaker.reason];
    this.#set(BREAKERS, name, encodeRow(fields, breaker.lastCrash));
  }

  setClock({ latest, cursor }: ScheduleClock): void {
    this.#transaction.rows(CLOCK).set(CLOCK_KEY, encodeRow([latest], cursor));
  }

  #put(timer: Timer, now: number, dueAt: number): void {
    const { error, failures, id, input, name, origin, startedAt } = timer;
    const row = [name, input, failures, error, startedAt, dueAt - now];
    this.#set(TIMERS, [dueAt, id], encodeRow(row, origin));
    const clock = this.#transaction.rows(CLOCK).get(CLOCK_KEY);
    const { latest, cursor } = decodeClock(clock ?? [0]);
    // Store a later time, so that most timers need not write the clock.
    if (now > latest) this.setClock({ latest: now + SKEW_MS, cursor });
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
