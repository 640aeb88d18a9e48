/**
 * Detects a stalled disk (H20).
 *
 * @module
 */

/** A read gets more time than a flush, because it may be large and uncached. */
const LOAD_FACTOR = 5;

/** Measures how long this member has been waiting for its disk. */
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
  #loadId = 0;
  /** How many ticks the load `#loadId` has been pending. */
  #loadTicks = 0;
  readonly #stallTicks: number;

  constructor(holdsTerm: boolean, stallTicks: number) {
    this.holdsTerm = holdsTerm;
    this.#stallTicks = stallTicks;
  }

  /**
   * Whether a flush or a read of entries to apply is overdue. Reads count too,
   * because callers that are blocked on one may never cause a flush.
   */
  get isStalled(): boolean {
    const ticks = Math.max(this.#ticks, this.#loadTicks / LOAD_FACTOR);
    return this.#stallTicks > 0 && ticks >= this.#stallTicks;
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

  /** @param loadId The pending load of entries to apply; 0 for none. */
  tick(loadId: number): void {
    const isWaiting = loadId !== 0 && loadId === this.#loadId;
    this.#loadTicks = isWaiting ? this.#loadTicks + 1 : 0;
    this.#loadId = loadId;
    if (this.#awaited > this.#durable) this.#ticks++;
  }
}
