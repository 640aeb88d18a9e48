/**
 * Holds a request until its predecessor has been proposed, because requests
 * often overtake each other on their way to a member.
 *
 * This only saves round trips. The order itself is kept by the leader, which
 * runs no chained batch that comes too early.
 *
 * @module
 */
import type { Clock } from "../../util/clock.ts";
import { setNewest } from "../../util/maps.ts";
import { noop } from "../../util/tasks.ts";
import { sleep, within } from "../../util/timers.ts";
import { type RequestBody, TIMEOUT_MS } from "../protocol.ts";

/** A request that successors may wait for. */
export interface GateTicket {
  /** Reports that its batch has been proposed. */
  readonly pass: () => void;
  /** Reports that the request has ended, with or without a batch. */
  readonly end: () => void;
}

/** How long a request waits for a predecessor that this member has not seen. */
const MAX_HOLD_MS = 100;
const POLL_MS = 2;
/** A response that is never read does not end its ticket. */
const MAX_TICKETS = 10_000;

export class OrderGate {
  readonly #clock: Clock;
  /** Resolves when a request in progress has passed, by its nonce. */
  readonly #passing = new Map<string, Promise<void>>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns nothing unless the request is part of a lane. */
  enter({ hints, once }: RequestBody<unknown>): GateTicket | undefined {
    if (hints?.order === undefined || typeof once !== "object") return;
    const { nonce } = once;
    const { promise: passing, resolve: pass } = Promise.withResolvers<void>();
    setNewest(this.#passing, nonce, passing, MAX_TICKETS);
    const end = () => {
      pass();
      if (this.#passing.get(nonce) === passing) this.#passing.delete(nonce);
    };
    return { end, pass };
  }

  /**
   * @param isApplied Looks for the predecessor in the log, which is all that
   * this member sees of a request that a load balancer has sent elsewhere.
   */
  async waitFor(nonce: string, isApplied: () => boolean): Promise<void> {
    const clock = this.#clock;
    const until = clock.now() + MAX_HOLD_MS;
    for (;;) {
      const passing = this.#passing.get(nonce);
      if (passing) {
        return await within(passing, TIMEOUT_MS, { clock }).catch(noop);
      }
      if (isApplied() || clock.now() >= until) return;
      await sleep(POLL_MS, { clock });
    }
  }
}
