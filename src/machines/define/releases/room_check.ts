/**
 * Refuses a release under which the state would grow past the quota.
 *
 * A refusal is reviewed as the state and the quota change. A pass is final, so that
 * callers cannot take upgraded members out of service by filling the store.
 *
 * @module
 */
import { QUOTA_ADVICE } from "../../../contracts/problem_list.ts";
import { formatBytes } from "../../../util/format_bytes.ts";
import type { Forecast } from "./forecast.ts";

/** Both as in the member's status. */
export interface Room {
  stateBytes(): number;
  maxStateBytes(): number;
}

export class RoomCheck {
  refusal: string | undefined;
  readonly #room: Room;
  /** Once the release has passed: the predicted size, and the growth still to come. */
  #granted: { readonly size: number; readonly pending: number } | undefined;

  constructor(room: Room) {
    this.#room = room;
  }

  /** The part of the predicted growth that is still to come. */
  get reservedBytes(): number {
    const { pending = 0, size = 0 } = this.#granted ?? {};
    return Math.max(0, Math.min(pending, size - this.#room.stateBytes()));
  }

  /** For a release that has run already, or that an operator has accepted. */
  waive(): void {
    this.refusal = undefined;
    this.#granted ??= { size: 0, pending: 0 };
  }

  /** @param upgradeBytes By how much the trial has grown the state. */
  review(forecast: Forecast, upgradeBytes: number): void {
    if (this.#granted !== undefined) return;
    const growth = forecast.growth + upgradeBytes;
    const pending = forecast.rewriteBytes + upgradeBytes;
    const size = this.#room.stateBytes() + pending;
    const quota = this.#room.maxStateBytes();
    if (growth <= 0 || size < quota) {
      this.refusal = undefined;
      this.#granted = { size, pending };
      return;
    }
    const from = formatBytes(size - growth);
    const to = formatBytes(size);
    const max = formatBytes(quota);
    this.refusal =
      `This release would grow the state from ${from} to ${to}, and this member's quota is ${max}. ${QUOTA_ADVICE}`;
  }
}
