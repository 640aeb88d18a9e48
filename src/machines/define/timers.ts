/**
 * The timers of a defined machine. They are rows, ordered by wall-clock
 * deadline. A timer fires exactly once, because one effect both deletes its row
 * and contains the writes of its command.
 *
 * When the clock goes back, a *rewind* restarts the wait of each timer that was
 * scheduled in what is now the future. The new time may be the wrong one, so a
 * timer returns to its deadline if the clock has caught up with its start.
 *
 * @module
 */
import * as z from "zod/mini";
import { decodeCbor, decodeOwnCbor } from "../../codec/cbor.ts";
import { isRaftError, messageOf } from "../../contracts/errors.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { Term } from "../../core/types.ts";
import type { Index } from "./indexes.ts";
import { decodeKey, encodeKey, toBounds } from "./keys.ts";
import type { Store, Tables } from "./store.ts";
import type { Transaction } from "./transaction.ts";
import { BYTE_ARRAY } from "../../codec/bytes_schema.ts";

/** Maps `[dueAt, id]` to a {@linkcode Timer}. */
export const TIMERS = "$timers";
/** With tasks, an index gives each its own queue. The other timers are in `""`. */
export const QUEUES: Index = { name: "", id: "$queues", on: ["queue"] };
/** Maps the id of a failed or rewound timer to its new `dueAt`. */
const POSTPONED = "$postponed";
/** Maps the id of a suspect timer to its {@linkcode Attempts}. */
const ATTEMPTS = "$attempts";
/**
 * Maps `[name, dueAt, id]` of a timer that is set aside to its strikes, which are
 * 0 if it only waits because its command is paused.
 */
const SET_ASIDE = "$setAside";
/** Maps the name of a command with timers set aside to its {@linkcode Breaker}. */
const BREAKERS = "$breakers";
/** Has one row, the {@linkcode Clock}. */
const CLOCK = "$timerClock";
const CLOCK_KEY = encodeKey("");

/** Clocks that differ by no more than this count as equal. */
const SKEW_MS = 10_000;
/** The recorded time has a margin of `SKEW_MS`, and the clocks may differ by as much. */
const REWIND_AFTER_MS = 2 * SKEW_MS;
/** Rewinding this many bytes of timers takes a few milliseconds. */
const SLICE_BYTES = 128 << 10;
/** Upper bound of the keys and records that a moved timer adds to an effect. */
const MOVE_BYTES = 700;
const MAX_ID_LENGTH = 100;
const MAX_ERROR_LENGTH = 500;
/** Keeps the list of problems cheap if thousands of timers fail. */
const MAX_INSPECTED = 32;
/** Ordinary failovers hardly ever interrupt the same timer this often. */
const MAX_ATTEMPTS = 3;
const HOUR_MS = 3_600_000;
/**
 * From this many harmful timers on, each new one pauses all timers of its
 * command. Otherwise, a broken command would cost several failovers per timer.
 */
const MAX_CULPRITS = 3;

/** How many leaders have begun to run a timer, and the term of the last one. */
type Attempts = readonly [count: number, term: Term];
type AsideKey = [name: string, dueAt: number, id: string];
type Aside = readonly [reason: string, strikes: number];
type Breaker = readonly [culprits: number, pausedUntil: number, reason: string];
/**
 * An upper bound of the times at which the timers were scheduled, and the sort
 * key at which an unfinished rewind continues.
 */
type Clock = readonly [latest: number, cursor?: string];
type Tasks = ReadonlyMap<string, { readonly report?: string | undefined }>;
type Backoff = (retries: number) => number;

const afterFailure: Backoff = (retries) =>
  Math.min(1_000 * 2 ** retries, 60_000);
/** Unbounded, because each retry costs a failover until the command is fixed. */
const afterCrash: Backoff = (retries) => HOUR_MS * 2 ** retries;
/** Starts lower, because a rolling restart can also interrupt a task repeatedly. */
const afterTaskCrash: Backoff = (retries) =>
  Math.min(60_000 * 6 ** retries, 24 * HOUR_MS);
/** Starts low, because the server may only have been overloaded. */
const afterOverLimit: Backoff = (retries) =>
  Math.min(10_000 * 6 ** retries, HOUR_MS);

/**
 * The command of a timer, its raw input, how often it has failed, and why.
 * `waitMs` is its delay or its latest backoff.
 */
export type Timer = readonly [
  name: string,
  input: unknown,
  failures: number,
  lastError: string | undefined,
  startedAt: number,
  waitMs: number,
];

/** The outcome of an attempt at a task. */
export const SETTLEMENT = z.object({
  id: z.string(),
  attempt: z.number(),
  /** Encoded, because the host hashes each due command until it is applied. */
  result: z.optional(BYTE_ARRAY),
  error: z.optional(z.string()),
  /** True if the function has done its work, but its result cannot be stored. */
  isBug: z.optional(z.boolean()),
});
export type Settlement = z.infer<typeof SETTLEMENT>;

export function isRewindDue(store: Tables, now: number): boolean {
  const row = store.get(CLOCK, CLOCK_KEY);
  if (row === undefined) return false;
  const [latest, cursor] = decodeCbor(row.value) as Clock;
  return cursor !== undefined || latest > now + REWIND_AFTER_MS;
}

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

/** Returns the oldest timers that wait for a retry, one for each command. */
export function findFailedTimers(
  store: Store,
): Map<string, [id: string, error: string]> {
  const found = new Map<string, [string, string]>();
  let count = 0;
  for (const [key, { value }] of store.tree(POSTPONED)?.from("") ?? []) {
    const id = String(decodeKey(key));
    const [name, , , error] = readTimer(
      store,
      Number(decodeCbor(value)),
      id,
    );
    if (name !== undefined && error !== undefined && !found.has(name)) {
      found.set(name, [id, error]);
    }
    if (++count === MAX_INSPECTED) break;
  }
  return found;
}

export function readTimer(
  store: Store,
  dueAt: number,
  id: string,
): Partial<Timer> {
  const row = store.get(TIMERS, encodeKey([dueAt, id]));
  return row === undefined ? [] : decodeCbor(row.value) as Timer;
}

export function readAttempts(store: Tables, id: string): Attempts {
  const record = store.get(ATTEMPTS, encodeKey(id));
  return record === undefined ? [0, 0] : decodeCbor(record.value) as Attempts;
}

export function isSetAside(store: Tables, key: AsideKey): boolean {
  return store.get(SET_ASIDE, encodeKey(key)) !== undefined;
}

export function isStartedIn(id: string, term: Term): boolean {
  return id.includes(`-${sortable(term)}`);
}

/** Yields one problem for each command that has timers set aside. */
export function* listSetAside(
  store: Store,
  tasks: Tasks,
): Generator<Problem, void> {
  const tree = store.tree(SET_ASIDE);
  let first = tree?.first("");
  while (tree !== undefined && first !== undefined) {
    const [name, dueAt, id] = decodeKey(first[0]) as AsideKey;
    const { from, to } = toBounds({ prefix: [name] });
    const count = tree.rank(to) - tree.rank(from);
    const until = new Date(dueAt).toISOString();
    const [, , , reason] = readTimer(store, dueAt, id);
    const kind = tasks.has(name) ? "task" : "command";
    yield {
      code: "timerSetAside",
      subject: name,
      message:
        `timer ${id} of the ${kind} ${name} is set aside until ${until} (${count} in all): fix the ${kind} and run "balsa timers retry ${id}", or cancel the timer (${reason})`,
    };
    first = tree.first(to);
  }
}

function fail(timer: Timer, count: number, reason?: string): Timer {
  const [name, input, failures, , ...times] = timer;
  return [name, input, failures + count, reason, ...times];
}

/** The effect must fit, and the input may already fill half of it. */
export function abbreviate(error: unknown, maxBytes: number): string {
  return messageOf(error).slice(0, Math.min(MAX_ERROR_LENGTH, maxBytes / 16));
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
   * so order the timers of one millisecond. The first is the term.
   */
  add(
    [now, dueAt]: readonly [now: number, dueAt: number],
    serial: readonly number[],
    name: string,
    input: unknown,
  ): string {
    const id = `${dueAt}-${serial.map(sortable).join("")}`;
    this.#put(id, [name, input, 0, undefined, now, dueAt - now], now, dueAt);
    return id;
  }

  /** Returns true if the timer existed. */
  remove(id: string): boolean {
    const dueAt = this.#dueAt(id);
    if (Number.isNaN(dueAt)) return false;
    this.#transaction.rows(ATTEMPTS).delete(encodeKey(id));
    if (this.#transaction.rows(POSTPONED).delete(encodeKey(id))) {
      const [name = ""] = this.#get(dueAt, id) ?? [];
      const aside = this.#transaction.rows(SET_ASIDE);
      aside.delete(encodeKey([name, dueAt, id]));
      if (aside.first(toBounds({ prefix: [name] })) === undefined) {
        this.#transaction.rows(BREAKERS).delete(encodeKey(name));
      }
    }
    return this.#transaction.rows(TIMERS).delete(encodeKey([dueAt, id]));
  }

  /** Removes and returns a timer, if it can run now. */
  takeDue(id: string, now: number): Timer | undefined {
    const timer = this.#findRunnable(id, now);
    // This commits only if the command succeeds.
    if (timer !== undefined) this.#finish(id, timer);
    return timer;
  }

  /** Sets the timer aside if too many earlier attempts have never finished. */
  recordAttempt(id: string, now: number, term: Term, tasks: Tasks): void {
    const timer = this.#findDue(id, now);
    const attempts = this.#transaction.rows(ATTEMPTS);
    if (timer === undefined) return;
    const key = encodeKey(id);
    const [count, lastTerm] = attempts.get(key) as Attempts ?? [0, 0];
    if (lastTerm === term) return;
    const isTask = tasks.has(timer[0]);
    // A command is checked when it fires, but a task has no later request.
    if (isTask && this.#findRunnable(id, now) === undefined) {
      // It has moved, and its next attempt must not repeat a number.
      if (count > 0) attempts.set(key, [count, lastTerm]);
      return;
    }
    if (count < MAX_ATTEMPTS) return attempts.set(key, [count + 1, term]);
    const reason = "it has blocked or crashed several leaders in a row";
    // One of the attempts becomes a failure, so that their sum stays the same.
    if (isTask) this.#blame(id, fail(timer, 1), now, afterTaskCrash, reason);
    else this.#blame(id, timer, now, afterCrash, reason);
    // The retry gets a single attempt.
    attempts.set(key, [MAX_ATTEMPTS - 1, 0]);
  }

  /**
   * Replaces a finished task with a timer for its `report`, so that a failure of
   * that command does not repeat the outside call. Does nothing if the task was
   * cancelled, or the attempt is settled already.
   */
  settle(
    { attempt, error, id, isBug, result }: Settlement,
    now: number,
    { id: callId, maxBytes, term }: Record<"id" | "maxBytes" | "term", number>,
    tasks: Tasks,
  ): void {
    const timer = this.#findDue(id, Infinity);
    const attempts = this.#transaction.rows(ATTEMPTS).get(encodeKey(id));
    const [count, attemptTerm] = attempts as Attempts ?? [0, 0];
    if (!timer || attemptTerm !== term || timer[2] + count !== attempt) return;
    if (error === undefined) {
      const { report } = tasks.get(timer[0]) ?? {};
      this.#finish(id, timer);
      const input = result && decodeOwnCbor(result);
      if (report) this.add([now, now], [term, callId, 0], report, input);
      return;
    }
    const reason = abbreviate(error, maxBytes);
    const failed = fail(timer, count, reason);
    // Each retry would repeat the outside call in vain.
    if (isBug) this.#blame(id, failed, now, afterTaskCrash, reason);
    else this.#move(id, failed, now, now + afterFailure(timer[2]));
  }

  /** Ends the backoff of a failed timer. Returns false if there is none. */
  retry(id: string, now: number): boolean {
    const oldDueAt = this.#dueAt(id);
    const timer = Number.isNaN(oldDueAt) ? undefined : this.#get(oldDueAt, id);
    if (timer?.[3] === undefined) return false;
    // A strike lets the timer run although its command is paused.
    const isPaused = now < this.#breaker(timer[0])[1];
    this.#reschedule(id, timer, now, now, Number(isPaused));
    return true;
  }

  /** Rewinds the next slice of timers. `store` is that of the transaction. */
  rewind(store: Tables, now: number, maxBytes: number): void {
    let [latest, cursor] = this.#clock();
    if (latest > now + REWIND_AFTER_MS) {
      [latest, cursor] = [0, encodeKey([now])];
      for (const [key] of store.tree(BREAKERS)?.from("") ?? []) {
        const name = String(decodeKey(key));
        const [culprits, until, reason] = this.#breaker(name);
        if (until <= now + HOUR_MS) continue;
        this.#setBreaker(name, [culprits, now + HOUR_MS, reason]);
      }
    }
    if (cursor === undefined) return;
    let clock: Clock = [Math.max(latest, now + SKEW_MS)];
    let bytes = 0;
    for (const [key, { value }] of store.tree(TIMERS)?.from(cursor) ?? []) {
      const isFirst = bytes === 0;
      bytes += value.length + MOVE_BYTES;
      if (!isFirst && bytes > Math.min(SLICE_BYTES, maxBytes / 2)) {
        clock = [clock[0], key];
        break;
      }
      const [dueAt, id] = decodeKey(key) as [number, string];
      const timer = decodeCbor(value) as Timer;
      const waitMs = timer[5];
      if (dueAt - waitMs <= now + SKEW_MS) continue;
      this.#reschedule(id, timer, now, now + waitMs);
    }
    this.#transaction.rows(CLOCK).set(CLOCK_KEY, clock);
  }

  /** Moves a timer, and keeps its strikes and attempts. */
  #reschedule(
    id: string,
    timer: Timer,
    now: number,
    dueAt: number,
    minStrikes = 0,
  ): void {
    const [name, , , reason = ""] = timer;
    const attempts = this.#transaction.rows(ATTEMPTS);
    const attempted = attempts.get(encodeKey(id));
    const strikes = Math.max(this.#strikes(id, name), minStrikes);
    if (strikes === 0) this.#move(id, timer, now, dueAt);
    else this.#setAside(id, timer, now, dueAt, [reason, strikes]);
    // If it still crashes its leader, it must cost only one more failover.
    if (attempted !== undefined) attempts.set(encodeKey(id), attempted);
  }

  /** Reschedules a due timer with backoff, so that it blocks no others. */
  postpone(id: string, now: number, error: unknown, maxBytes: number): void {
    const timer = this.#findDue(id, now);
    if (timer === undefined) return;
    const reason = abbreviate(error, maxBytes);
    const failed = fail(timer, 1, reason);
    // The size is that of one timer's data, and says nothing about the others.
    if (isRaftError(error, "tooLarge")) {
      return void this.#strike(id, failed, now, afterOverLimit, reason);
    }
    if (isRaftError(error, "tooSlow")) {
      return this.#blame(id, failed, now, afterOverLimit, reason);
    }
    this.#move(id, failed, now, now + afterFailure(timer[2]));
  }

  /** Returns a timer that is due. If its command is paused, it is set aside instead. */
  #findRunnable(id: string, now: number): Timer | undefined {
    const timer = this.#findDue(id, now);
    if (timer === undefined) return undefined;
    const [name, , , , startedAt] = timer;
    const deadline = Number.parseInt(id);
    if (now < deadline && startedAt <= now + SKEW_MS) {
      this.#move(id, timer, now, deadline);
      return undefined;
    }
    const [, pausedUntil, reason] = this.#breaker(name);
    if (now >= pausedUntil || this.#strikes(id, name) > 0) return timer;
    // A successful retry of a culprit may end the pause early.
    const until = Math.min(pausedUntil, now + HOUR_MS);
    this.#setAside(id, timer, now, until, [reason, 0]);
    return undefined;
  }

  /** Removes a timer that has succeeded, and resets the backoff of its breaker. */
  #finish(id: string, [name]: Timer): void {
    if (this.#breaker(name)[0] >= MAX_CULPRITS) {
      this.#setBreaker(name, [MAX_CULPRITS - 1, 0, ""]);
    }
    this.remove(id);
  }

  /** Sets a timer aside for its own fault. Returns its earlier strikes. */
  #strike(
    id: string,
    timer: Timer,
    now: number,
    backoff: Backoff,
    reason: string,
  ): number {
    const strikes = this.#strikes(id, timer[0]);
    const until = now + backoff(strikes);
    this.#setAside(id, timer, now, until, [reason, strikes + 1]);
    return strikes;
  }

  /** Like `#strike`, for a fault that can also pause the timer's command. */
  #blame(
    id: string,
    timer: Timer,
    now: number,
    backoff: Backoff,
    reason: string,
  ): void {
    const [name] = timer;
    const strikes = this.#strike(id, timer, now, backoff, reason);
    // If retries counted, a few bad timers would pause the others forever.
    if (strikes > 0) return;
    // Tasks that were running when the pause began say nothing new.
    if (now < this.#breaker(name)[1]) return;
    const culprits = this.#breaker(name)[0] + 1;
    const excess = culprits - MAX_CULPRITS;
    const pausedUntil = excess < 0 ? 0 : now + backoff(excess);
    this.#setBreaker(name, [culprits, pausedUntil, reason]);
  }

  #strikes(id: string, name: string): number {
    const key = encodeKey([name, this.#dueAt(id), id]);
    return this.#transaction.rows(SET_ASIDE).get(key) as number ?? 0;
  }

  #breaker(name: string): Breaker {
    const breaker = this.#transaction.rows(BREAKERS).get(encodeKey(name));
    return breaker as Breaker ?? [0, 0, ""];
  }

  #setBreaker(name: string, breaker: Breaker): void {
    this.#transaction.rows(BREAKERS).set(encodeKey(name), breaker);
  }

  #setAside(
    id: string,
    timer: Timer,
    now: number,
    until: number,
    [reason, strikes]: Aside,
  ): void {
    this.#move(id, fail(timer, 0, reason), now, until);
    const key: AsideKey = [timer[0], until, id];
    this.#transaction.rows(SET_ASIDE).set(encodeKey(key), strikes);
  }

  #move(id: string, timer: Timer, now: number, dueAt: number): void {
    this.remove(id);
    this.#put(id, timer, now, dueAt);
    // Only failed timers should stay where `findFailedTimers` looks.
    if (timer[3] === undefined && dueAt === Number.parseInt(id)) return;
    this.#transaction.rows(POSTPONED).set(encodeKey(id), dueAt);
  }

  #findDue(id: string, now: number): Timer | undefined {
    const dueAt = this.#dueAt(id);
    if (!(dueAt <= now)) return undefined;
    return this.#get(dueAt, id);
  }

  #get(dueAt: number, id: string): Timer | undefined {
    const key = encodeKey([dueAt, id]);
    return this.#transaction.rows(TIMERS).get(key) as Timer | undefined;
  }

  #put(id: string, timer: Timer, now: number, dueAt: number): void {
    const [name, input, failures, error, startedAt] = timer;
    const row: Timer = [name, input, failures, error, startedAt, dueAt - now];
    this.#transaction.rows(TIMERS).set(encodeKey([dueAt, id]), row);
    const [latest, ...cursor] = this.#clock();
    if (now <= latest) return;
    // The margin saves most timers this write.
    this.#transaction.rows(CLOCK).set(CLOCK_KEY, [now + SKEW_MS, ...cursor]);
  }

  #clock(): Clock {
    return this.#transaction.rows(CLOCK).get(CLOCK_KEY) as Clock ?? [0];
  }

  /** Returns `NaN` for an invalid id. */
  #dueAt(id: string): number {
    if (id.length > MAX_ID_LENGTH) return NaN;
    const postponed = this.#transaction.rows(POSTPONED).get(encodeKey(id));
    return typeof postponed === "number" ? postponed : Number.parseInt(id);
  }
}
