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
import { BYTE_ARRAY } from "../../../codec/bytes_schema.ts";
import { decodeCbor, decodeOwnCbor } from "../../../codec/cbor.ts";
import { isRaftError, messageOf } from "../../../contracts/errors.ts";
import type { Problem } from "../../../contracts/problems.ts";
import type { Term } from "../../../core/types.ts";
import type { Transaction } from "../state/transaction.ts";
import type { Index } from "../store/indexes.ts";
import { decodeKey, encodeKey, toBounds } from "../store/keys.ts";
import type { Store, Tables } from "../store/store.ts";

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
/** Applies in a full store, where a failure must fit in `RETRY_BYTES`. */
const BRIEF_ERROR_BYTES = 64;
/** What a failure adds to a timer. No quota can refuse that, so it counts upfront. */
export const RETRY_BYTES = 150;
/** Keeps the list of problems cheap if thousands of timers fail. */
const MAX_INSPECTED = 32;
/** Ordinary failovers hardly ever interrupt the same timer this often. */
const MAX_ATTEMPTS = 3;
const HOUR_MS = 3_600_000;
/**
 * Once this many timers have harmed a leader, each culprit pauses all timers with
 * its name. Otherwise, a broken command would cost several failovers per timer.
 */
const MAX_CULPRITS = 3;

/** Why an unfinished attempt at a task does not count as a crash. */
const EXCUSE = z.enum(["handedBack", "storeFull"]);
/** How many leaders have begun to run a timer, and the last one's term and excuse. */
type Attempts = readonly [
  count: number,
  term: Term,
  excuse?: z.infer<typeof EXCUSE>,
];
type AsideKey = [name: string, dueAt: number, id: string];
type Aside = readonly [reason: string, strikes: number];
type Breaker = readonly [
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
type Tasks = ReadonlyMap<string, { readonly report?: string | undefined }>;
type Names = {
  readonly commands: ReadonlyMap<string, unknown>;
  readonly tasks: Tasks;
};
type Backoff = (retries: number) => number;

const afterFailure: Backoff = (retries) =>
  Math.min(1_000 * 2 ** retries, 60_000);
/** Unbounded, because each retry costs a failover until the command is fixed. */
const afterCrash: Backoff = (retries) => HOUR_MS * 2 ** retries;
/** Starts lower, because unrelated failovers can also interrupt a long task. */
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
  origin?: Origin,
];

/** What later releases need to know about the one that created a timer. */
interface Origin {
  /** The command that expects the result of this task. */
  readonly report?: string;
  /** True if it already rejected the input of this report. */
  readonly wasInvalid?: boolean;
}

/** The outcome of an attempt at a task. */
export const SETTLEMENT = z.object({
  id: z.string(),
  attempt: z.number(),
  /** Encoded, because the host hashes each due command until it is applied. */
  result: z.optional(BYTE_ARRAY),
  error: z.optional(z.string()),
  /**
   * What has failed, unless it is the function: the schema of the `input`, so that
   * nothing ran, the encoding of the `result`, or the schema of the `report`.
   */
  fault: z.optional(z.enum(["input", "result", "report"])),
  /** If set, the attempt has no outcome yet. */
  excuse: z.optional(EXCUSE),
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
): Map<string, [id: string, error: string, failures: number]> {
  const found = new Map<string, [string, string, number]>();
  let count = 0;
  for (const [key, { value }] of store.tree(POSTPONED)?.from("") ?? []) {
    const id = String(decodeKey(key));
    const [name, , failures = 0, error] = readTimer(
      store,
      Number(decodeCbor(value)),
      id,
    );
    if (name !== undefined && error !== undefined && !found.has(name)) {
      found.set(name, [id, error, failures]);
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

/** Returns how many attempts a crash may have cut short before `term`. */
export function countCrashes(
  [count, last, excuse]: Attempts,
  term: Term,
): number {
  return count > 0 && (last >= term || excuse) ? count - 1 : count;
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
    const breaker = decodeCbor(first[1].value) === 0 &&
      store.get(BREAKERS, encodeKey(name));
    const reason = breaker && (decodeCbor(breaker.value) as Breaker)[2] ||
      readTimer(store, dueAt, id)[3];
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

/** Cuts a reason to what a full store can take. */
export function makeBrief(reason: string): string {
  const room = new Uint8Array(BRIEF_ERROR_BYTES);
  return reason.slice(0, new TextEncoder().encodeInto(reason, room).read);
}

/** Returns the command or task that a timer needs, but the release lacks. */
export function findMissingName(
  [name, , , , , , { report } = {}]: Timer,
  { commands, tasks }: Names,
): string | undefined {
  if (!commands.has(name) && !tasks.has(name)) return name;
  const isServed = !report || tasks.get(name)?.report || commands.has(report);
  return isServed ? undefined : report;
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
    origin?: Origin,
  ): string {
    const id = `${dueAt}-${serial.map(sortable).join("")}`;
    const rest: [Origin?] = origin ? [origin] : [];
    const timer: Timer = [name, input, 0, undefined, now, dueAt - now, ...rest];
    this.#put(id, timer, now, dueAt);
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

  /**
   * Defers a due timer that this release cannot run, as after a rollback. Returns
   * false for any other.
   */
  deferUnknown(id: string, now: number, names: Names): boolean {
    const timer = this.#findDue(id, now);
    const missing = timer && findMissingName(timer, names);
    if (timer === undefined || missing === undefined) return false;
    this.#defer(id, timer, now, `a leader's release lacked ${missing}`);
    return true;
  }

  /** Sets the timer aside if too many earlier attempts have never finished. */
  recordAttempt(id: string, now: number, term: Term, names: Names): void {
    const timer = this.#findDue(id, now);
    if (timer === undefined || this.deferUnknown(id, now, names)) return;
    const attempts = this.#attempts(id);
    const [count, lastTerm] = [countCrashes(attempts, term), attempts[1]];
    if (lastTerm === term) return;
    const isTask = names.tasks.has(timer[0]);
    // A command is checked when it fires, but a task has no later request.
    if (isTask && this.#findRunnable(id, now) === undefined) {
      // It has moved, and its next attempt must not repeat a number.
      return this.#setAttempts(id, attempts);
    }
    if (count < MAX_ATTEMPTS) return this.#setAttempts(id, [count + 1, term]);
    const reason = "it has blocked or crashed several leaders in a row";
    // One of a task's attempts becomes a failure, so that their sum stays the same.
    const failed = fail(timer, Number(isTask));
    const backoff = isTask ? afterTaskCrash : afterCrash;
    this.#blame(id, failed, now, backoff, reason, lastTerm);
    // The retry gets a single attempt.
    this.#setAttempts(id, [MAX_ATTEMPTS - 1, 0]);
  }

  /**
   * Replaces a finished task with a timer for its `report`, so that a failure of
   * that command does not repeat the outside call. Does nothing if the task was
   * cancelled, or the attempt is settled already.
   */
  settle(
    { attempt, error, excuse, fault, id, result }: Settlement,
    now: number,
    { id: callId, term }: Record<"id" | "term", number>,
    tasks: Tasks,
  ): void {
    const timer = this.#findDue(id, Infinity);
    const [count, attemptTerm] = this.#attempts(id);
    if (!timer || attemptTerm !== term || timer[2] + count !== attempt) return;
    if (excuse) return this.#setAttempts(id, [count, term, excuse]);
    if (error === undefined) {
      const { report } = tasks.get(timer[0]) ?? {};
      this.#finish(id, timer);
      if (report === undefined) return;
      const input = result && decodeOwnCbor(result);
      const origin = fault === "report" ? { wasInvalid: true } : undefined;
      this.add([now, now], [term, callId, 0], report, input, origin);
    } else if (fault === "input") {
      this.#setAttempts(id, [count - 1, 0]);
      this.#defer(id, timer, now, error);
    } else if (fault === "result") {
      // Each retry would repeat the outside call in vain.
      this.#strike(id, fail(timer, count), now, afterTaskCrash, error);
    } else {
      const dueAt = now + afterFailure(timer[2]);
      this.#move(id, fail(timer, count, error), now, dueAt);
    }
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
    const attempts = this.#attempts(id);
    const strikes = Math.max(this.#strikes(id, name), minStrikes);
    if (strikes === 0) this.#move(id, timer, now, dueAt);
    else this.#setAside(id, timer, now, dueAt, [reason, strikes]);
    // If it still crashes its leader, it must cost only one more failover.
    this.#setAttempts(id, attempts);
  }

  /** Counts no failure, so the backoff grows with how late the timer is. */
  #defer(id: string, timer: Timer, now: number, reason: string): void {
    const lateMs = Math.max(now - Number.parseInt(id), afterFailure(0));
    const dueAt = now + Math.min(lateMs, afterFailure(Infinity));
    this.#reschedule(id, fail(timer, 0, reason), now, dueAt);
  }

  /** Reschedules a due timer with backoff, so that it blocks no others. */
  postpone(id: string, now: number, error: unknown, reason: string): void {
    const timer = this.#findDue(id, now);
    if (timer === undefined) return;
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
    const [, pausedUntil] = this.#breaker(name);
    if (now >= pausedUntil || this.#strikes(id, name) > 0) return timer;
    // A successful retry of a culprit may end the pause early.
    const until = Math.min(pausedUntil, now + HOUR_MS);
    this.#setAside(id, timer, now, until, [
      "others with this name have harmed a leader",
      0,
    ]);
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

  /**
   * Like `#strike`, for harm to the leader, which can pause the timer's name.
   *
   * @param crash The term in which the timer crashed its leader, or 0.
   */
  #blame(
    id: string,
    timer: Timer,
    now: number,
    backoff: Backoff,
    reason: string,
    crash: Term = 0,
  ): void {
    const [name] = timer;
    const strikes = this.#strike(id, timer, now, backoff, reason);
    // If retries counted, a few bad timers would pause the others forever.
    if (strikes > 0) return;
    const [known, until, , lastCrash] = this.#breaker(name);
    // A crash has one culprit at most, however many tasks it has interrupted.
    if (now < until || crash > 0 && crash === lastCrash) return;
    const excess = known + 1 - MAX_CULPRITS;
    const pausedUntil = excess < 0 ? 0 : now + backoff(excess);
    this.#setBreaker(name, [known + 1, pausedUntil, reason, crash]);
  }

  #attempts(id: string): Attempts {
    const attempts = this.#transaction.rows(ATTEMPTS).get(encodeKey(id));
    return attempts as Attempts ?? [0, 0];
  }

  #setAttempts(id: string, attempts: Attempts): void {
    const rows = this.#transaction.rows(ATTEMPTS);
    if (attempts[0] > 0) rows.set(encodeKey(id), attempts);
    else rows.delete(encodeKey(id));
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
    const [name, input, failures, error, startedAt, , ...rest] = timer;
    const row = [name, input, failures, error, startedAt, dueAt - now, ...rest];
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
