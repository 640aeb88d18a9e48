/**
 * Refuses a release under which the state would grow past the quota at any
 * point of the rewrite. A release that adds little may use the reserve beyond
 * the quota (see `leader/growth.ts`), so that one full group does not stop a
 * rolling upgrade.
 *
 * A refused release is checked again as the state and the quota change. Once it
 * has passed, it is never refused, so that callers cannot take upgraded members
 * out of service by filling the store.
 *
 * @module
 */
import { QUOTA_ADVICE } from "../../../contracts/problem_list.ts";
import { formatBytes } from "../../../util/format_bytes.ts";
import { nameOption, phrase, type Words } from "../../../util/phrase.ts";
import type { Forecast } from "./forecast.ts";

export interface QuotaUsage {
  /** `stateBytes` and `maxStateBytes` are those of the member's status. */
  stateBytes(): number;
  maxStateBytes(): number;
  /** The value of `stateBytes` at which the reserve is used up. */
  endOfReserve(): number;
}

/**
 * Returns how much one release may add to a full state. The rewrite uses the
 * same allowance, so a release that has passed the check can finish its
 * rewrite.
 */
export function findAllowance(maxStateBytes: number): number {
  return Math.max(1_024, Math.floor(maxStateBytes / 100));
}

export class QuotaCheck {
  refusal: Words | undefined;
  readonly #usage: QuotaUsage;
  /** Once the release has passed: the predicted peak, and the growth still to come. */
  #granted: { readonly size: number; readonly pending: number } | undefined;

  constructor(usage: QuotaUsage) {
    this.#usage = usage;
  }

  /** The part of the predicted growth that is still to come. */
  get reservedBytes(): number {
    const { pending = 0, size = 0 } = this.#granted ?? {};
    return Math.max(0, Math.min(pending, size - this.#usage.stateBytes()));
  }

  /**
   * Skips the check, for a release that has already led or that an operator has
   * accepted.
   */
  waive(): void {
    this.refusal = undefined;
    this.#granted ??= { size: 0, pending: 0 };
  }

  /**
   * @param upgradeBytes The bytes that the trial upgrade added to the state.
   */
  review(forecast: Forecast, upgradeBytes: number): void {
    if (this.#granted !== undefined) return;
    const { indexGrowth, ownRewrite, rewrite } = forecast;
    // Bytes that the upgrade or a dropped index frees do not offset the
    // rewrite's growth, because the rewrite counts only its own steps against
    // the allowance.
    const growth = Math.max(0, indexGrowth + upgradeBytes) + ownRewrite.peak;
    const bytes = this.#usage.stateBytes();
    const pending = rewrite.peak + upgradeBytes;
    const size = bytes + pending;
    const quota = this.#usage.maxStateBytes();
    const isSmall = growth <= findAllowance(quota) &&
      bytes + upgradeBytes + ownRewrite.peak < this.#usage.endOfReserve();
    if (growth === 0 || isSmall || size < quota) {
      this.refusal = undefined;
      this.#granted = { size, pending };
      return;
    }
    const from = formatBytes(size - growth);
    const to = formatBytes(size);
    const max = formatBytes(quota);
    const when = rewrite.total < rewrite.peak ? " before it shrinks" : "";
    const advice = nameOption("limits.maxStateBytes", QUOTA_ADVICE);
    this.refusal =
      phrase`This release would grow the state from ${from} to ${to}${when}, and this member's quota is ${max}. ${advice}`;
  }
}
