/**
 * The state that `../priority.ts` keeps in a member.
 *
 * @module
 */
import type { MemberId } from "../types.ts";

/** A leader's search for a voter of higher priority. */
export class Preference {
  /** Whether a member of higher priority has responded in this term. */
  isSought = false;
  /**
   * The voter of higher priority that was ready to lead at the last tick.
   * `null` if there was none.
   */
  target: MemberId | null = null;
  /**
   * On a leader: number of consecutive ticks at which `target` was ready to
   * lead. On other members: number of ticks for which `lastTarget` has led.
   */
  fitTicks = 0;
  /**
   * Factor for the wait before a transfer. Doubles with each transfer, and
   * returns to 1 when `lastTarget` has led for long enough or is removed. A new
   * term does not change it, because the target of a transfer always starts a
   * new term, even if it then loses.
   */
  backOff = 1;
  /** Target of the last transfer; `null` after {@linkcode forgetFailures}. */
  lastTarget: MemberId | null = null;
  /** Last index of the log at the last tick. */
  lastIndex = 0;

  /** Called when the term or the role changes. */
  reset(): void {
    this.isSought = false;
    this.target = null;
    this.fitTicks = 0;
    this.lastIndex = 0;
  }

  /** Called when `lastTarget` has led for long enough or was removed. */
  forgetFailures(): void {
    this.lastTarget = null;
    this.backOff = 1;
  }

  /** Forgets `target` and resets `fitTicks`. */
  restart(): void {
    this.target = null;
    this.fitTicks = 0;
  }
}
