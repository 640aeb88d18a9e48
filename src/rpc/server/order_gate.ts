/**
 * Holds a request until its predecessor has been proposed, because requests
 * often overtake each other on their way to a member, or in `authorize`.
 *
 * This only saves round trips. The order itself is kept by the leader, which
 * runs no batch that comes too early.
 *
 * @module
 */
import type { Clock } from "../../util/clock.ts";
import { setNewest } from "../../util/maps.ts";
import { noop } from "../../util/tasks.ts";
import { sleep, within } from "../../util/timers.ts";
import { TIMEOUT_MS } from "../protocol.ts";

/** A request that successors may wait for. */
export interface GateTicket {
  /** Reports that all its commands have been proposed. */
  readonly pass: () => void;
  /** Reports that the request has ended, whether or not it has passed. */
  readonly end: () => void;
}

/**
 * How long a request waits for a predecessor that this member has not seen, unless
 * its session advances. It occupies a connection, which that predecessor may need.
 */
const MAX_HOLD_MS = 100;
const POLL_MS = 2;
/** A response that is never read does not end its ticket. */
const MAX_TICKETS = 10_000;

export class OrderGate {
  readonly #clock: Clock;
  /** Resolves when a request in progress has passed, by its nonce and last number. */
  readonly #passing = new Map<string, Promise<void>>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  enter(nonce: string, last: number): GateTicket {
    const key = `${last} ${nonce}`;
    const { promise: passing, resolve: pass } = Promise.withResolvers<void>();
    setNewest(this.#passing, key, passing, MAX_TICKETS);
    const end = () => {
      pass();
      if (this.#passing.get(key) === passing) this.#passing.delete(key);
    };
    return { end, pass };
  }

  /**
   * @param findNewest Reads the session's applied number, which is all that this
   * member sees of a request that a load balancer has sent elsewhere.
   */
  async waitFor(
    nonce: string,
    number: number,
    findNewest: () => number,
  ): Promise<void> {
    const clock = this.#clock;
    let [seen, until] = [-1, 0];
    for (let newest = findNewest(); newest < number; newest = findNewest()) {
      if (newest > seen) [seen, until] = [newest, clock.now() + MAX_HOLD_MS];
      if (clock.now() >= until) return;
      const passing = this.#passing.get(`${number} ${nonce}`);
      if (passing) {
        return await within(passing, TIMEOUT_MS, { clock }).catch(noop);
      }
      await sleep(POLL_MS, { clock });
    }
  }
}
