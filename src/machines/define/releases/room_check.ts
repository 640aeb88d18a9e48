/**
 * Refuses a release under which the state would grow past the quota at any point of
 * the rewrite. A small growth may use the reserve, so that one full group does not
 * stop a rollout.
 *
 * A refusal is reviewed as the state and the quota change. A pass is final, so that
 * callers cannot take upgraded members out of service by filling the store.
 *
 * @module
 */
import { QUOTA_ADVICE } from "../../../contracts/problem_list.ts";
import { formatBytes } from "../../../util/format_bytes.ts";
import type { Forecast } from "./forecast.ts";

export interface Room {
  /** Both as in the member's status. */
  stateBytes(): number;
  maxStateBytes(): number;
  /** The value of `stateBytes` at which the reserve is used up. */
  endOfReserve(): number;
}

/**
 * Returns how much one release may add to a full state. The rewrite grants itself
 * the same amount, so it can finish whatever the check has passed.
 */
export function findAllowance(maxStateBytes: number): number {
  return Math.max(1_024, Math.floor(maxStateBytes / 100));
}

export class RoomCheck {
  refusal: string | undefined;
  readonly #room: Room;
  /** Once the release has passed: the predicted peak, and the growth still to come. */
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
    const { indexGrowth, ownRewrite, rewrite } = forecast;
    // The rewrite cannot tell what was freed before it began, so that pays for
    // nothing in a state that is still full.
    const growth = Math.max(0, indexGrowth + upgradeBytes) + ownRewrite.peak;
    const bytes = this.#room.stateBytes();
    const pending = rewrite.peak + upgradeBytes;
    const size = bytes + pending;
    const quota = this.#room.maxStateBytes();
    const isSmall = growth <= findAllowance(quota) &&
      bytes + upgradeBytes + ownRewrite.peak < this.#room.endOfReserve();
    if (growth === 0 || isSmall || size < quota) {
      this.refusal = undefined;
      this.#granted = { size, pending };
      return;
    }
    const from = formatBytes(size - growth);
    const to = formatBytes(size);
    const max = formatBytes(quota);
    const when = rewrite.total < rewrite.peak ? " before it shrinks" : "";
    this.refusal =
      `This release would grow the state from ${from} to ${to}${when}, and this member's quota is ${max}. ${QUOTA_ADVICE}`;
  }
}
