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

export class Patience {
  /** Rises with each abort, and falls with each call that is served. */
  #aborts = 0;
  #ms = 0;
  #until = 0;

  ms(now: number): number {
    return now < this.#until ? Math.max(this.#ms, MIN_TIMEOUT_MS) : Infinity;
  }

  aborted(waitedMs: number, now: number): void {
    this.#ms += (waitedMs - this.#ms) / MIN_ABORTS;
    if (this.#aborts < MIN_ABORTS) this.#aborts++;
    else this.#until = now + MEMORY_MS;
  }

  served(): void {
    this.#aborts = Math.max(0, this.#aborts - 0.5);
  }

  /** Refusals prevent the aborts that would keep the estimate alive. */
  renew(now: number): void {
    if (now < this.#until) this.#until = now + MEMORY_MS;
  }
}
