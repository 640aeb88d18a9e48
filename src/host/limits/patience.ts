/**
 * Estimates how long callers wait before they abort. Unlike `timeoutMs`, a signal
 * does not reveal its timeout, so a queue could be too long for every caller.
 *
 * @module
 */
import { MIN_TIMEOUT_MS } from "./load_shedder.ts";

/** Fewer consecutive aborts are cancellations, and not a sign of overload. */
const MIN_ABORTS = 8;
/** How long the estimate outlasts the last abort or refusal. */
const MEMORY_MS = 10_000;
/** A new estimate takes effect after this time, in which calls can refute it. */
const TRIAL_MS = 500;
/** A caller that waits this many times longer than the estimate refutes it. */
const REFUTING_FACTOR = 1.5;

export class Patience {
  /** Rises with each abort, and falls with each call that is served. */
  #aborts = 0;
  #ms = 0;
  #from = 0;
  #until = 0;
  /** When aborts last outnumbered the served calls. */
  #confirmedAt = 0;

  ms(now: number): number {
    const isKnown = now >= this.#from && now < this.#until;
    return isKnown ? Math.max(this.#ms, MIN_TIMEOUT_MS) : Infinity;
  }

  aborted(waitedMs: number, now: number): void {
    this.#ms += (waitedMs - this.#ms) / MIN_ABORTS;
    if (this.#aborts < MIN_ABORTS) {
      this.#aborts++;
      return;
    }
    if (now >= this.#until) this.#from = now + TRIAL_MS;
    this.#until = now + MEMORY_MS;
    this.#confirmedAt = now;
  }

  /**
   * Called when a call with a signal has succeeded. If the aborts have ended while
   * callers wait much longer, they were cancellations.
   */
  awaited(waitedMs: number, now: number): void {
    const hasEnded = now - this.#confirmedAt > TRIAL_MS / 2;
    if (hasEnded && waitedMs > REFUTING_FACTOR * this.#ms) this.#until = 0;
  }

  served(): void {
    this.#aborts = Math.max(0, this.#aborts - 0.5);
  }

  /** Refusals prevent the aborts that would keep the estimate alive. */
  renew(now: number): void {
    if (now < this.#until) this.#until = now + MEMORY_MS;
  }
}
