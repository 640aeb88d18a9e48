/**
 * An exponentially weighted rate. It needs no timer, so it costs nothing while
 * nothing happens.
 *
 * @module
 */

export class RecentRate {
  readonly #windowMs: number;
  #perSecond = 0;
  #updatedAt = -Infinity;

  /** @param windowMs The time in which an event's weight falls to 1/e. */
  constructor(windowMs: number) {
    this.#windowMs = windowMs;
  }

  add(count: number, now: number): void {
    this.#perSecond = this.perSecond(now) + count * 1_000 / this.#windowMs;
    this.#updatedAt = now;
  }

  perSecond(now: number): number {
    return this.#perSecond * Math.exp((this.#updatedAt - now) / this.#windowMs);
  }
}
