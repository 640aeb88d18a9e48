/**
 * Limits the memory and disk space that all groups of a host use together,
 * apart from their states. With only per-group limits, that use would grow with
 * the number of groups.
 *
 * While the total is within the host's limit, any group may use all of it.
 * Beyond the limit, the largest users are cut back first (max-min fairness): a
 * cache must shrink, and a queue stops admitting. Only growth triggers this, so
 * it needs no ticks and also covers quiesced groups.
 *
 * @module
 */

const MIB = 1 << 20;
/**
 * Caches shrink to this fraction of the limit, so that a pass over all of them
 * is rarely needed.
 */
const TARGET_RATIO = 3 / 4;
/**
 * The minimum growth between two passes, as a fraction of the limit. Some
 * caches shrink with a delay, for example after a snapshot, so the total may
 * stay over the limit for a while.
 */
const STEP_RATIO = 1 / 8;

/** One member's usage of a limited resource. */
export interface Holder {
  /**
   * The group's own limit. The host's is at least as high, so that raising an
   * option has an effect.
   */
  readonly ownLimit?: number;
  /** Returns the amount in use. Called in most turns, so it must be fast. */
  measure(): number;
  /**
   * Reduces the amount, now or soon. Absent for a queue.
   *
   * @param isForced False if the cache may keep what a caller is about to need.
   */
  shrink?(amount: number, isForced: boolean): void;
}

/** One member's part of a {@linkcode SharedLimit}. */
export class Share {
  readonly holder: Holder;
  /** The result of the last measurement. */
  amount = 0;
  #limit: SharedLimit | undefined;

  constructor(limit: SharedLimit, holder: Holder) {
    this.#limit = limit;
    this.holder = holder;
  }

  update(): void {
    const change = this.holder.measure() - this.amount;
    if (change === 0) return;
    this.amount += change;
    this.#limit?.changed(change);
  }

  /** The amount that this member may use, however much other members use. */
  get guaranteed(): number {
    return this.#limit?.evenShare ?? Infinity;
  }

  /**
   * Returns true if a queue may grow by `more`. Even when the limit is reached,
   * each group may use its even share, so that a busy group cannot lock out the
   * others. With many groups, an even share is too small for a large command,
   * so an empty queue may also use the reserve.
   */
  admits(more: number): boolean {
    this.update();
    return this.#limit?.isFull !== true ||
      this.amount + more <= this.guaranteed ||
      this.amount === 0 && more <= this.#limit.reserve;
  }

  close(): void {
    this.#limit?.remove(this);
    this.#limit = undefined;
  }
}

/**
 * The host's limit for one resource. It does not apply while the host has only
 * one group.
 */
export class SharedLimit {
  total = 0;
  readonly #shares = new Set<Share>();
  readonly #onExcess: () => void;
  #limit: number;
  #isFixed = false;
  /** The sum of all increases since the last pass. */
  #growth = 0;

  /** @param onExcess Requests a call to {@linkcode reclaim}. */
  constructor(limit: number, onExcess: () => void) {
    this.#limit = limit;
    this.#onExcess = onExcess;
  }

  get isFull(): boolean {
    return this.total > this.#limit && (this.#shares.size > 1 || this.#isFixed);
  }

  /** The room that is left before the total reaches twice the limit. */
  get reserve(): number {
    return 2 * this.#limit - this.total;
  }

  get evenShare(): number {
    return Math.floor(this.#limit / this.#shares.size);
  }

  /** Sets a limit that ignores the groups' options and number, for simulations. */
  fix(limit: number): void {
    this.#limit = limit;
    this.#isFixed = true;
  }

  add(holder: Holder): Share {
    const share = new Share(this, holder);
    this.#shares.add(share);
    if (!this.#isFixed) {
      this.#limit = Math.max(this.#limit, holder.ownLimit ?? 0);
    }
    return share;
  }

  remove(share: Share): void {
    this.#shares.delete(share);
    this.total -= share.amount;
  }

  changed(change: number): void {
    this.total += change;
    if (change < 0) return;
    this.#growth += change;
    if (this.#isDue) this.#onExcess();
  }

  /** Shrinks the largest caches if the limit is exceeded. Called within a turn. */
  reclaim(): void {
    if (!this.#isDue) return;
    this.#growth = 0;
    this.#shrink({ isForced: false });
    if (this.isFull) this.#shrink({ isForced: true });
  }

  get #isDue(): boolean {
    return this.isFull && this.#growth >= this.#limit * STEP_RATIO;
  }

  #shrink({ isForced }: { isForced: boolean }): void {
    const amounts = Float64Array.from(this.#shares, ({ amount }) => amount);
    const cap = findCap(amounts.sort(), this.#limit * TARGET_RATIO);
    for (const share of this.#shares) {
      if (share.amount <= cap) continue;
      share.holder.shrink?.(cap, isForced);
      share.update();
    }
  }
}

/** Returns the highest cap under which ascending amounts add up to `total`. */
function findCap(amounts: Float64Array, total: number): number {
  for (const [at, amount] of amounts.entries()) {
    const cap = Math.floor(total / (amounts.length - at));
    if (amount > cap) return cap;
    total -= amount;
  }
  return Infinity;
}

/**
 * The minimum of each limit, in bytes except for `reads`. A group's
 * `Holder.ownLimit` can raise it.
 */
const LIMITS = {
  /** Committed entries that are still in memory. */
  tails: 0,
  /** The histories of the change feeds. */
  feeds: 32 * MIB,
  /**
   * The histories of key-value stores. Over the limit, idle stores trim theirs.
   */
  histories: 16 * MIB,
  /** Results that are kept for retries. */
  results: 0,
  /** The automatic sessions. Other sessions are limited only per group. */
  sessions: 32 * MIB,
  /** The logs on disk, beyond the size of each group's snapshot. */
  logs: 0,
  /** Commands whose callers are waiting. */
  proposals: 0,
  /** Commands that followers have forwarded to a busy leader. */
  forwarded: 0,
  /** The number of pending reads. */
  reads: 0,
  /** Entries that leaders could not commit yet. */
  uncommitted: 0,
  /** Entries that wait for the disk. */
  unwritten: 64 * MIB,
  /** Entries that are being read from the disk, or wait for the machine. */
  loads: 16 * MIB,
};

export type Resource = keyof typeof LIMITS;
export type SharedLimits = Readonly<Record<Resource, SharedLimit>>;

export function createSharedLimits(onExcess: () => void): SharedLimits {
  return Object.fromEntries(
    Object.entries(LIMITS).map((
      [name, limit],
    ) => [name, new SharedLimit(limit, onExcess)]),
  ) as SharedLimits;
}
