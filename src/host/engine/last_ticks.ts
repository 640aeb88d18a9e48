/**
 * Postpones the tick that a member needs after its group has quiesced. That tick
 * stores the commit index and tidies up. On a crowded host, groups quiesce after
 * every write, so one late tick serves many writes.
 *
 * @module
 */
import type { Clock } from "../../util/clock.ts";
import type { Participant } from "./participant.ts";

/** The time for which a tick is postponed. */
export const LAST_TICK_MS = 2_000;
/** The timer fires no more often than this. */
const MIN_DELAY_MS = 50;

export class LastTicks {
  readonly #clock: Clock;
  readonly #onDue: (member: Participant) => void;
  /** When each member's tick is due, earliest first. */
  readonly #dueAt = new Map<Participant, number>();
  #timer: number | undefined;

  /** @param onDue Called for a due member, maybe repeatedly until it is deleted. */
  constructor(clock: Clock, onDue: (member: Participant) => void) {
    this.#clock = clock;
    this.#onDue = onDue;
  }

  get count(): number {
    return this.#dueAt.size;
  }

  /** Returns false if the tick is due: further writes cannot postpone it. */
  postpone(member: Participant, now: number): boolean {
    const dueAt = this.#dueAt.get(member);
    if (dueAt !== undefined) return now < dueAt;
    this.#dueAt.set(member, now + LAST_TICK_MS);
    this.#timer ??= this.#clock.setTimer(() => this.#release(), LAST_TICK_MS);
    return true;
  }

  /** Called when a member is ticked, or has stopped. */
  delete(member: Participant): void {
    this.#dueAt.delete(member);
    if (this.#dueAt.size > 0 || this.#timer === undefined) return;
    this.#clock.clearTimer(this.#timer);
    this.#timer = undefined;
  }

  #release(): void {
    this.#timer = undefined;
    const now = this.#clock.now();
    for (const [member, dueAt] of this.#dueAt) {
      if (dueAt > now) {
        const delayMs = Math.max(Math.ceil(dueAt - now), MIN_DELAY_MS);
        this.#timer = this.#clock.setTimer(() => this.#release(), delayMs);
        return;
      }
      this.#onDue(member);
    }
  }
}
