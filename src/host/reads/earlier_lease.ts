/**
 * Honors a lease that a member granted before a restart that disabled or
 * shortened its leases (H95). The host stores the longest lease that may still be
 * running: a longer duration before the member starts, and a shorter one only
 * after the earlier lease has expired.
 *
 * @module
 */
import { noop } from "../../util/tasks.ts";
import type { MemberContext } from "../context/context.ts";

/** A lease that may outlast those that the member grants now. */
export class EarlierLease {
  #ticks: number;
  readonly #forget: () => Promise<void>;

  /** @param forget Stores the duration of the member's current leases. */
  constructor(ticks: number, forget: () => Promise<void>) {
    this.#ticks = ticks;
    this.#forget = forget;
  }

  /** Ticks until the lease has certainly expired. */
  get ticks(): number {
    return this.#ticks;
  }

  tick({ tasks }: MemberContext): void {
    // A failed write stops all members of the host anyway.
    if (this.#ticks > 0 && --this.#ticks === 0) {
      tasks.start(this.#forget(), noop);
    }
  }
}
