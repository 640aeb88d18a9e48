/**
 * Reports a member's shares to the limits of its host, when their amounts may
 * have changed.
 *
 * @module
 */
import type {
  Holder,
  Resource,
  Share,
  SharedLimits,
} from "../limits/shared_limits.ts";

/** What can change the amount of a share. Each is one bit of a set. */
export const CHANGE = {
  /** A call has arrived or ended. */
  calls: 1,
  /** Entries were appended, committed or removed, or the role has changed. */
  log: 2,
  /** Entries have become durable. */
  stored: 4,
  /** The machine has run. */
  applied: 8,
  all: 15,
} as const;

const CAUSES: Readonly<Record<Resource, number>> = {
  proposals: CHANGE.calls,
  forwarded: CHANGE.calls,
  reads: CHANGE.calls,
  tails: CHANGE.log | CHANGE.stored | CHANGE.applied,
  logs: CHANGE.log | CHANGE.applied,
  uncommitted: CHANGE.log,
  unwritten: CHANGE.log | CHANGE.stored,
  loads: CHANGE.log | CHANGE.applied,
  feeds: CHANGE.applied,
  histories: CHANGE.applied,
  results: CHANGE.applied,
  sessions: CHANGE.applied,
};

export class MemberShares {
  readonly #limits: SharedLimits;
  readonly #shares: Share[] = [];
  /** `#causes[i]` belongs to `#shares[i]`, so a report skips it without a load. */
  readonly #causes: number[] = [];
  /** The changes since the last report. */
  #changes: number = CHANGE.all;

  constructor(limits: SharedLimits) {
    this.#limits = limits;
  }

  add(resource: Resource, holder: Holder): Share {
    const share = this.#limits[resource].add(holder);
    this.#shares.push(share);
    this.#causes.push(CAUSES[resource]);
    return share;
  }

  /** @param change A value of {@linkcode CHANGE}. */
  mark(change: number): void {
    this.#changes |= change;
  }

  /** Called before the next member works, so that it sees the true totals. */
  report(): void {
    const changes = this.#changes;
    if (changes === 0) return;
    this.#changes = 0;
    const causes = this.#causes;
    for (let at = 0; at < causes.length; at++) {
      if ((causes[at] ?? 0) & changes) this.#shares[at]?.update();
    }
  }

  /**
   * For the simulator: returns true if the host has a wrong amount. Two changes
   * between turns are reported late by design: an aborted call at the next tick,
   * and the effects of an asynchronous apply when it ends.
   */
  hasUnreported(mayHaveAborted: boolean, isApplying: boolean): boolean {
    return this.#shares.some(({ amount, holder }, at) => {
      const cause = this.#causes[at];
      if (isApplying && cause === CHANGE.applied) return false;
      return mayHaveAborted && cause === CHANGE.calls
        ? holder.measure() > amount
        : holder.measure() !== amount;
    });
  }

  close(): void {
    for (const share of this.#shares) share.close();
  }
}
