/**
 * Detects that a server was suspended, which ends all leases.
 *
 * @module
 */

/**
 * Tolerated drift between the monotonic and wall clocks per window. It is below
 * a lease's safety margin with the default timing.
 */
const MAX_DRIFT_MS = 20;
/**
 * Drift is measured per window, which is longer than a default lease, but short
 * enough for clock slewing to stay below `MAX_DRIFT_MS`.
 */
const WINDOW_MS = 1_000;

/**
 * Compares the monotonic clock with the wall clock. The former stops during a
 * suspension, so a lease may expire unnoticed (H117). A difference may also
 * mean that the wall clock was set (H118), but either way the lease can no
 * longer be trusted.
 */
export class LeaseGuard {
  /** Start of the window on the monotonic clock. */
  #since: number;
  /** Wall clock minus monotonic clock at the start of the window. */
  #offset: number;

  constructor(now: number, wall: number) {
    this.#since = now;
    this.#offset = wall - now;
  }

  /**
   * Returns true if both clocks have advanced by about the same time since the
   * start of the window.
   */
  check(now: number, wall: number): boolean {
    const offset = wall - now;
    const agree = Math.abs(offset - this.#offset) <= MAX_DRIFT_MS;
    if (!agree || now - this.#since >= WINDOW_MS) {
      this.#since = now;
      this.#offset = offset;
    }
    return agree;
  }
}
