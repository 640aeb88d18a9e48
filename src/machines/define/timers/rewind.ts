/**
 * Adjusts timers to a clock that has gone back.
 *
 * A *rewind* restarts the delay of each timer that was scheduled at a time that
 * now lies in the future. The new time may itself be wrong, so a timer gets its
 * original deadline back if the clock catches up with the timer's start time.
 *
 * @module
 */
import { decodeCbor } from "../../../codec/cbor.ts";
import { decodeKey, encodeKey } from "../store/keys.ts";
import type { Tables } from "../store/store.ts";
import {
  BREAKERS,
  decodeTimer,
  decodeTimerKey,
  parseDeadline,
  readClock,
  SKEW_MS,
  type Timer,
  TIMERS,
  type TimerTable,
} from "./timer_table.ts";

/** `latest` is stored `SKEW_MS` ahead, and two clocks may differ by as much again. */
const REWIND_AFTER_MS = 2 * SKEW_MS;
/** Rewinding this many bytes of timers takes a few milliseconds. */
const SLICE_BYTES = 128 << 10;
/** Upper bound of the keys and records that a moved timer adds to an effect. */
const MOVE_BYTES = 700;
/** A breaker does not record when its pause began, so a rewind cuts it to this. */
const MAX_PAUSE_MS = 3_600_000;

export function isRewindDue(store: Tables, now: number): boolean {
  const { latest, cursor } = readClock(store);
  return cursor !== undefined || latest > now + REWIND_AFTER_MS;
}

/**
 * Returns true if a timer is due only because of a rewind, and the clock has
 * since caught up again.
 */
export function isPremature({ id, startedAt }: Timer, now: number): boolean {
  return now < parseDeadline(id) && startedAt <= now + SKEW_MS;
}

/** Rewinds the next slice of timers. `table` is a new transaction on `store`. */
export function rewind(
  store: Tables,
  table: TimerTable,
  now: number,
  maxBytes: number,
): void {
  let { latest, cursor } = readClock(store);
  if (latest > now + REWIND_AFTER_MS) {
    latest = now;
    cursor = encodeKey([now]);
    shortenPauses(store, table, now + MAX_PAUSE_MS);
  }
  if (cursor === undefined) return;
  latest = Math.max(latest, now + SKEW_MS);
  let bytes = 0;
  for (const [key, { value }] of store.tree(TIMERS)?.from(cursor) ?? []) {
    const isFirst = bytes === 0;
    bytes += value.length + MOVE_BYTES;
    if (!isFirst && bytes > Math.min(SLICE_BYTES, maxBytes / 2)) {
      return table.setClock({ latest, cursor: key });
    }
    const { dueAt, id } = decodeTimerKey(key);
    const { waitMs } = decodeTimer(decodeCbor(value));
    const timer = dueAt - waitMs > now + SKEW_MS && table.find(id);
    if (timer) table.reschedule(timer, now, now + waitMs);
  }
  table.setClock({ latest });
}

function shortenPauses(store: Tables, table: TimerTable, until: number): void {
  for (const [key] of store.tree(BREAKERS)?.from("") ?? []) {
    const name = String(decodeKey(key));
    const { crashCount, pausedUntil, reason } = table.getBreaker(name);
    if (pausedUntil > until) {
      table.setBreaker(name, { crashCount, pausedUntil: until, reason });
    }
  }
}
