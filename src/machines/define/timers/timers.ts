/**
 * Decides what becomes of a timer or task that is due. A timer fires exactly once,
 * because one effect both deletes its row and contains the writes of its command.
 *
 * | If it                           | it is                                    |
 * | ------------------------------- | ---------------------------------------- |
 * | does not fit this release       | *deferred*, which counts no failure      |
 * | throws                          | *postponed* with a short backoff         |
 * | is too large or too slow        | *quarantined* with a long one            |
 * | blocks or crashes leaders       | quarantined, and counted as a crash      |
 *
 * Several crashes trip a circuit breaker, which pauses all timers with that name.
 *
 * @module
 */
import * as z from "zod/mini";
import { BYTE_ARRAY } from "../../../codec/bytes_schema.ts";
import { decodeOwnCbor } from "../../../codec/cbor.ts";
import { deepCopy } from "../../../codec/deep_copy.ts";
import { messageOf } from "../../../contracts/errors.ts";
import type { Term } from "../../../core/types.ts";
import { clip } from "../../../util/clip.ts";
import { isObject } from "../../../util/is_object.ts";
import { DroppedPropertyError } from "../state/dropped_properties.ts";
import { idOfRelease } from "../state/fingerprint.ts";
import { isLater } from "../state/release_order.ts";
import { isOverLimit } from "../state/work_budget.ts";
import { isPremature } from "./rewind.ts";
import {
  type Attempts,
  NO_ATTEMPTS,
  parseDeadline,
  SUSPENSIONS,
  type Timer,
  type TimerTable,
} from "./timer_table.ts";

const MAX_ERROR_LENGTH = 500;
/** A deferral cannot be refused for room, so its reason is short. */
const MAX_PATH_LENGTH = 32;
/**
 * The limit of an error in a full store, where it must fit in `RETRY_BYTES`.
 */
const BRIEF_ERROR_BYTES = 64;
/** Ordinary failovers hardly ever interrupt the same timer this often. */
const MAX_ATTEMPTS = 3;
const HOUR_MS = 3_600_000;
/**
 * Once this many timers have crashed a leader, each new one pauses all timers with
 * its name. Otherwise, a broken command would cost several failovers per timer.
 */
const BREAKER_THRESHOLD = 3;

interface Parser {
  readonly parseWhole: (input: unknown) => unknown;
}

/** What a release can run. */
interface TimerHandlers {
  readonly fingerprint: () => string;
  readonly commands: ReadonlyMap<string, Parser>;
  readonly tasks: ReadonlyMap<string, Parser & { report?: string | undefined }>;
}

type FailedTimer = Timer & { readonly error: string };
type RetryDelay = (retries: number) => number;

const afterFailure: RetryDelay = (retries) =>
  Math.min(1_000 * 2 ** retries, 60_000);
/** Unbounded, because each retry costs a failover until the command is fixed. */
const afterCrash: RetryDelay = (retries) => HOUR_MS * 2 ** retries;
/**
 * Shorter than `afterCrash`, because unrelated failovers can also interrupt a
 * long task.
 */
const afterTaskCrash: RetryDelay = (retries) =>
  Math.min(60_000 * 6 ** retries, 24 * HOUR_MS);
/** Starts low, because the server may only have been overloaded. */
const afterOverLimit: RetryDelay = (retries) =>
  Math.min(10_000 * 6 ** retries, HOUR_MS);

/** The outcome of an attempt at a task. */
export const SETTLEMENT = z.object({
  id: z.string(),
  attempt: z.number(),
  /** Encoded, because the host hashes each due command until it is applied. */
  result: z.optional(BYTE_ARRAY),
  error: z.optional(z.string()),
  /**
   * Absent if the task's function itself threw. `input`: the schema rejected
   * the input, so nothing ran. `result`: the result cannot be encoded.
   * `report`: the report's schema rejected the result.
   */
  fault: z.optional(z.enum(["input", "result", "report"])),
  /** If set, the attempt has no outcome yet. */
  suspension: z.optional(z.enum(SUSPENSIONS)),
});
export type Settlement = z.infer<typeof SETTLEMENT>;

/** Returns how many attempts a crash may have cut short before `term`. */
export function countCrashes(
  { count, term: last, suspension }: Attempts,
  term: Term,
): number {
  return count > 0 && (last >= term || suspension) ? count - 1 : count;
}

/**
 * Truncates an error so that the timer's effect fits in an entry. The timer's
 * input may already fill half of the entry.
 */
export function abbreviate(error: unknown, maxBytes: number): string {
  return clip(messageOf(error), Math.min(MAX_ERROR_LENGTH, maxBytes / 16));
}

/** Truncates a reason further, for a full store. */
export function truncateReason(reason: string): string {
  const buffer = new Uint8Array(BRIEF_ERROR_BYTES);
  return clip(reason, new TextEncoder().encodeInto(reason, buffer).read);
}

/** Returns the command or task that a timer needs if the release omits it. */
export function findMissingName(
  { name, origin: { report } = {} }: Pick<Timer, "name" | "origin">,
  { commands, tasks }: TimerHandlers,
): string | undefined {
  if (!commands.has(name) && !tasks.has(name)) return name;
  const canReport = !report || tasks.get(name)?.report || commands.has(report);
  return canReport ? undefined : report;
}

/** Closes the open attempts of a timer, and counts `count` failures. */
function fail(timer: Timer, count: number, error: string): FailedTimer {
  const failures = timer.failures + count;
  return { ...timer, attempts: NO_ATTEMPTS, failures, error };
}

/**
 * Changes the timers for one request. Each method ignores a timer that no
 * longer exists.
 */
export class Timers {
  readonly #table: TimerTable;
  readonly #release: TimerHandlers;
  readonly #now: number;

  constructor(table: TimerTable, release: TimerHandlers, now: number) {
    this.#table = table;
    this.#release = release;
    this.#now = now;
  }

  /** Removes and returns a timer, if it can run now. */
  takeDue(id: string): Timer | undefined {
    const timer = this.#findDue(id);
    // If the timer is held back, clear its attempts, because it crashed no
    // leader.
    if (!timer || this.#holdBack({ ...timer, attempts: NO_ATTEMPTS })) return;
    // The removal is committed only if the command succeeds.
    this.#finish(timer);
    return timer;
  }

  /** Reschedules a timer whose command has failed, so that it blocks no others. */
  recordFailure(id: string, error: unknown, reason: string): void {
    const timer = this.#table.find(id, this.#now);
    if (timer === undefined) return;
    const failed = fail(timer, 1, reason);
    // The leader has survived, so other timers with this name need not pause.
    if (isOverLimit(error)) this.#quarantine(failed, afterOverLimit);
    else this.#postpone(failed, timer.failures);
  }

  /** Quarantines the timer if too many earlier attempts have never finished. */
  recordAttempt(id: string, term: Term): void {
    const timer = this.#findDue(id);
    const attempts = timer?.attempts ?? NO_ATTEMPTS;
    if (timer === undefined || attempts.term === term) return;
    const isTask = this.#release.tasks.has(timer.name);
    // A command's timer can be held back when it fires. A task starts right
    // after this request, so it must be held back now.
    if (isTask && this.#holdBack(timer)) return;
    const crashes = countCrashes(attempts, term);
    if (crashes < MAX_ATTEMPTS) {
      return this.#table.setAttempts(id, { count: crashes + 1, term });
    }
    const reason = "it has blocked or crashed several leaders in a row";
    const backoff = isTask ? afterTaskCrash : afterCrash;
    // A run's number is its failures plus its attempts. One attempt is dropped
    // below, so count it as a failure.
    this.#recordCrash(fail(timer, 1, reason), backoff, attempts.term);
    // The retry gets a single attempt.
    this.#table.setAttempts(id, { count: MAX_ATTEMPTS - 1, term: 0 });
  }

  /**
   * Replaces a finished task with a timer for its `report`, so that a failure of
   * that command does not repeat the outside call. Does nothing if the attempt is
   * settled already.
   */
  settle(
    { attempt, error, suspension, fault, id, result }: Settlement,
    { id: callId, term }: Record<"id" | "term", number>,
  ): void {
    const timer = this.#table.find(id);
    if (timer === undefined) return;
    const { count, term: attemptTerm } = timer.attempts ?? NO_ATTEMPTS;
    if (attemptTerm !== term || timer.failures + count !== attempt) return;
    if (suspension) {
      return this.#table.setAttempts(id, { count, term, suspension });
    }
    if (error === undefined) {
      const { report } = this.#release.tasks.get(timer.name) ?? {};
      this.#finish(timer);
      if (report === undefined) return;
      const input = result && decodeOwnCbor(result);
      // The task has run, so its result is reported even if it loses a property.
      const isWhole = isObject(input) &&
        this.#findDropped(report, input) === undefined;
      const origin = {
        release: isWhole ? idOfRelease(this.#release.fingerprint()) : undefined,
        wasInvalid: fault === "report" || undefined,
      };
      const times = { now: this.#now, dueAt: this.#now };
      this.#table.add(times, [term, callId, 0], report, input, origin);
    } else if (fault === "input") {
      this.#defer({ ...timer, attempts: { count: count - 1, term: 0 }, error });
    } else if (fault === "result") {
      // Each retry would repeat the outside call in vain.
      this.#quarantine(fail(timer, count, error), afterTaskCrash);
    } else {
      this.#postpone(fail(timer, count, error), timer.failures);
    }
  }

  /**
   * Ends the backoff of a failed timer. Returns false if no failed timer has
   * this id. The timer keeps its attempts, so another crash costs only one
   * failover.
   */
  retry(id: string): boolean {
    const timer = this.#table.find(id);
    if (timer?.error === undefined) return false;
    const { pausedUntil } = this.#table.getBreaker(timer.name);
    // A positive count lets the timer run although its command is paused.
    const quarantines = timer.quarantines || Number(this.#now < pausedUntil);
    this.#table.reschedule({ ...timer, quarantines }, this.#now, this.#now);
    return true;
  }

  /**
   * Returns a timer if it is due. If this release cannot run it, as after a
   * rollback, defers it and returns `undefined`.
   */
  #findDue(id: string): Timer | undefined {
    const timer = this.#table.find(id, this.#now);
    const missing = timer &&
      (findMissingName(timer, this.#release) ?? this.#findNewProperty(timer));
    if (timer === undefined || missing === undefined) return timer;
    this.#defer({
      ...timer,
      error: `a leader's release did not define ${missing}`,
    });
  }

  /** A timer may lose a property only if this release has removed it. */
  #findNewProperty({ input, name, origin }: Timer): string | undefined {
    const own = idOfRelease(this.#release.fingerprint());
    const { release = own } = origin ?? {};
    if (release === own || !isLater(this.#table.meta, release, own)) return;
    const path = this.#findDropped(name, input);
    if (path !== undefined) {
      return `the property ${clip(path, MAX_PATH_LENGTH)}`;
    }
  }

  #findDropped(name: string, input: unknown): string | undefined {
    const { commands, tasks } = this.#release;
    try {
      (commands.get(name) ?? tasks.get(name))?.parseWhole(deepCopy(input));
    } catch (error) {
      // Any other error recurs when the timer runs.
      if (!(error instanceof DroppedPropertyError)) return undefined;
      return error.issues[0].path.join(".");
    }
  }

  /**
   * Reschedules a due timer that must not run yet, and returns true if it did.
   */
  #holdBack(timer: Timer): boolean {
    const now = this.#now;
    if (isPremature(timer, now)) {
      const deadline = parseDeadline(timer.id);
      this.#table.move({ ...timer, quarantines: undefined }, now, deadline);
      return true;
    }
    const { pausedUntil } = this.#table.getBreaker(timer.name);
    if (now >= pausedUntil || timer.quarantines) return false;
    // Check again within an hour, because a successful retry of a timer that
    // crashed ends the pause early.
    const until = Math.min(pausedUntil, now + HOUR_MS);
    const error =
      "other timers with this name have blocked or crashed a leader";
    this.#table.move({ ...timer, error, quarantines: 0 }, now, until);
    return true;
  }

  /** Removes a timer that has succeeded, and resets the backoff of its breaker. */
  #finish({ id, name }: Timer): void {
    if (this.#table.getBreaker(name).crashCount >= BREAKER_THRESHOLD) {
      const crashCount = BREAKER_THRESHOLD - 1;
      this.#table.setBreaker(name, { crashCount, pausedUntil: 0, reason: "" });
    }
    this.#table.remove(id);
  }

  /**
   * Delays a timer without counting a failure, so the backoff is based on how
   * overdue the timer is.
   */
  #defer(timer: FailedTimer): void {
    const now = this.#now;
    const lateMs = Math.max(now - parseDeadline(timer.id), afterFailure(0));
    const dueAt = now + Math.min(lateMs, afterFailure(Infinity));
    this.#table.reschedule(timer, now, dueAt);
  }

  #postpone(timer: FailedTimer, retries: number): void {
    const dueAt = this.#now + afterFailure(retries);
    this.#table.move({ ...timer, quarantines: undefined }, this.#now, dueAt);
  }

  #quarantine(timer: FailedTimer, backoff: RetryDelay): void {
    const { quarantines = 0 } = timer;
    const until = this.#now + backoff(quarantines);
    const quarantined = { ...timer, quarantines: quarantines + 1 };
    this.#table.move(quarantined, this.#now, until);
  }

  /** @param crash The term in which the timer crashed its leader. */
  #recordCrash(timer: FailedTimer, backoff: RetryDelay, crash: Term): void {
    const { error, name, quarantines } = timer;
    this.#quarantine(timer, backoff);
    // Only a timer's first quarantine counts toward the breaker. Otherwise, a
    // few bad timers would pause all others forever.
    if (quarantines) return;
    const old = this.#table.getBreaker(name);
    // A crash counts only once, however many tasks it has interrupted.
    if (this.#now < old.pausedUntil || crash === old.lastCrash) return;
    const crashCount = old.crashCount + 1;
    const excess = crashCount - BREAKER_THRESHOLD;
    const pausedUntil = excess < 0 ? 0 : this.#now + backoff(excess);
    const breaker = {
      crashCount,
      pausedUntil,
      reason: error,
      lastCrash: crash,
    };
    this.#table.setBreaker(name, breaker);
  }
}
