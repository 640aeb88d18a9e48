/**
 * The queue of members waiting to write. The leader keeps it in memory, and it
 * only avoids conflicts: safety rests on the machine's version check alone.
 *
 * @module
 */
import type { MemberId } from "../core/types.ts";
import type { TimerClock } from "../util/clock.ts";

interface TurnClaim {
  readonly turnMs: number;
  readonly resolve: (answer: "granted" | "dropped") => void;
}

export class Turns {
  readonly #clock: TimerClock;
  readonly #queue = new Map<MemberId, TurnClaim>();
  #current: { member: MemberId; turnMs: number; timer: number } | undefined;

  constructor(clock: TimerClock) {
    this.#clock = clock;
  }

  /**
   * Resolves when the member's turn begins. A repeated claim takes the
   * place of the earlier one, which is dropped.
   */
  claim(member: MemberId, turnMs: number): Promise<"granted" | "dropped"> {
    return new Promise((resolve) => {
      this.#queue.get(member)?.resolve("dropped");
      this.#queue.set(member, { turnMs, resolve });
      if (this.#current === undefined) this.#next();
      else this.end(member);
    });
  }

  /** Restarts the turn timer of a member that has shown that it is alive. */
  extend(member: MemberId): void {
    if (this.#current?.member !== member) return;
    this.#clock.clearTimer(this.#current.timer);
    this.#begin(member, this.#current.turnMs);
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
    const [member, { resolve, turnMs }] = first;
    this.#queue.delete(member);
    this.#begin(member, turnMs);
    resolve("granted");
  }

  #begin(member: MemberId, turnMs: number): void {
    const timer = this.#clock.setTimer(() => this.#next(), turnMs);
    this.#current = { member, turnMs, timer };
  }
}
