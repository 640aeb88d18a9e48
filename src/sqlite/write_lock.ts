/**
 * The lock that lets one member write at a time. The leader keeps it in memory,
 * and it only avoids conflicts: safety rests on the machine's version check alone.
 *
 * @module
 */
import type { MemberId } from "../core/types.ts";
import type { TimerClock } from "../util/clock.ts";

interface LockClaim {
  readonly holdMs: number;
  readonly resolve: (answer: "granted" | "dropped") => void;
}

export class WriteLock {
  readonly #clock: TimerClock;
  readonly #queue = new Map<MemberId, LockClaim>();
  #current: { member: MemberId; holdMs: number; timer: number } | undefined;

  constructor(clock: TimerClock) {
    this.#clock = clock;
  }

  /**
   * Resolves when the member has the lock. A repeated claim takes the
   * place of the earlier one, which is dropped.
   */
  claim(member: MemberId, holdMs: number): Promise<"granted" | "dropped"> {
    return new Promise((resolve) => {
      this.#queue.get(member)?.resolve("dropped");
      this.#queue.set(member, { holdMs, resolve });
      if (this.#current === undefined) this.#next();
      else this.end(member);
    });
  }

  /** Restarts the timer of a holder that has shown that it is alive. */
  extend(member: MemberId): void {
    if (this.#current?.member !== member) return;
    this.#clock.clearTimer(this.#current.timer);
    this.#begin(member, this.#current.holdMs);
  }

  end(member: MemberId): void {
    if (this.#current?.member === member) this.#next();
  }

  clear(): void {
    for (const { resolve } of this.#queue.values()) resolve("dropped");
    this.#queue.clear();
    this.#next();
  }

  #next(): void {
    if (this.#current) this.#clock.clearTimer(this.#current.timer);
    this.#current = undefined;
    const [first] = this.#queue;
    if (first === undefined) return;
    const [member, { resolve, holdMs }] = first;
    this.#queue.delete(member);
    this.#begin(member, holdMs);
    resolve("granted");
  }

  #begin(member: MemberId, holdMs: number): void {
    const timer = this.#clock.setTimer(() => this.#next(), holdMs);
    this.#current = { member, holdMs, timer };
  }
}
