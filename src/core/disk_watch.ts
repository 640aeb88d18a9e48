/**
 * Detects a stalled disk (H20).
 *
 * @module
 */

/** Measures how long this member has been waiting for a flush. */
export class DiskWatch {
  /**
   * Whether a term has been flushed to disk. Until then, a restart would make
   * this member look new.
   */
  holdsTerm: boolean;
  /**
   * `number` of the first Ready that needed a flush. 0 if none has needed one
   * since this member started.
   */
  #first = 0;
  /** `number` of the newest Ready that needed a flush. */
  #awaited = 0;
  /** `number` of the newest Ready that is durable. */
  #durable = 0;
  /**
   * Ticks since the disk last completed a flush, counted only while a flush is
   * pending.
   */
  #ticks = 0;
  readonly #stallTicks: number;

  constructor(holdsTerm: boolean, stallTicks: number) {
    this.holdsTerm = holdsTerm;
    this.#stallTicks = stallTicks;
  }

  /** Whether a flush is pending and none has completed for `stallTicks`. */
  get isStalled(): boolean {
    return this.#stallTicks > 0 && this.#ticks >= this.#stallTicks;
  }

  /** Called when a Ready that must be flushed is handed out. */
  handedOut(number: number): void {
    if (this.#first === 0) this.#first = number;
    this.#awaited = number;
  }

  /** Called when the Ready `number` and all earlier ones are durable. */
  flushed(number: number): void {
    this.#durable = number;
    if (this.#first > 0 && number >= this.#first) this.holdsTerm = true;
    this.#ticks = 0;
  }

  tick(): void {
    if (this.#awaited > this.#durable) this.#ticks++;
  }
}
