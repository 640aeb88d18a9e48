/**
 * Detects that a server was suspended, which ends all leases.
 *
 * @module
 */

/**
 * Within a window, the monotonic clock and the wall clock may drift apart by
 * this many milliseconds. The value is below the safety margin of a lease,
 * which is 40 ms with the default options.
 */
const MAX_PARTING_MS = 20;
/**
 * Length of a window in milliseconds. At the start of each window, the
 * comparison of the clocks begins again. A window is longer than a lease with
 * the default options. It is so short that gradual corrections of the wall
 * clock stay below `MAX_PARTING_MS`.
 */
const WINDOW_MS = 1_000;

/**
 * Compares the monotonic clock with the wall clock. The monotonic clock stops
 * while a server is suspended, so a lease may have expired unnoticed (H117).
 * The wall clock can be set at any time (H118). So a difference does not prove
 * that the server was suspended, but the lease can no longer be trusted.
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
  look(now: number, wall: number): boolean {
    const offset = wall - now;
    const agree = Math.abs(offset - this.#offset) <= MAX_PARTING_MS;
    if (!agree || now - this.#since >= WINDOW_MS) {
      this.#since = now;
      this.#offset = offset;
    }
    return agree;
  }
}
