/**
 * The rule for calls that have a signal but no `timeoutMs`. Their signal may
 * abort at shutdown or after two seconds, and does not reveal which.
 *
 * They are judged by the default timeout, so that a burst or a stall refuses no
 * patient caller. But under sustained overload, that would admit only calls that
 * an impatient one has abandoned before they finish. So a short timeout applies
 * then, until the queue no longer refuses them.
 *
 * @module
 */

/** The timeout by which these calls are judged under sustained overload. */
const SIGNAL_TIMEOUT_MS = 2_000;
const PERIOD_MS = 1_500;
/** Overload is sustained once this many consecutive periods have had an excess. */
const MIN_PERIODS = 4;
/** The unserved calls of such a period, as a fraction of the served ones. */
const MIN_EXCESS = 0.1;
/** The short timeout outlasts the last excess or refusal by this time. */
const HOLD_MS = 2 * PERIOD_MS;

/** The state of that rule for one queue. */
export class SignalLimit {
  #endsAt = -Infinity;
  #periodEndsAt = -Infinity;
  #excessPeriods = 0;
  /** The value of `unserved` when the period began. */
  #unserved = 0;
  #served = 0;

  /** Returns the time by which the queue judges a call that has `leftMs` left. */
  apply(leftMs: number, now: number): number {
    return now < this.#endsAt ? Math.min(leftMs, SIGNAL_TIMEOUT_MS) : leftMs;
  }

  served(): void {
    this.#served++;
  }

  refused(now: number): void {
    this.#endsAt = now + HOLD_MS;
  }

  /** @param unserved Rises with each admitted call, and falls with each served one. */
  sample(now: number, unserved: number): void {
    if (now < this.#periodEndsAt) return;
    const hasExcess = now < this.#periodEndsAt + PERIOD_MS &&
      unserved - this.#unserved > MIN_EXCESS * this.#served;
    this.#excessPeriods = hasExcess ? this.#excessPeriods + 1 : 0;
    if (this.#excessPeriods >= MIN_PERIODS) this.#endsAt = now + HOLD_MS;
    this.#periodEndsAt = now + PERIOD_MS;
    this.#unserved = unserved;
    this.#served = 0;
  }
}
