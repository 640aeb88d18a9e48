/**
 * Holds a request until its predecessor has been proposed, because requests
 * often overtake each other on their way to a member, or in `authorize`.
 *
 * This only saves round trips. The order itself is kept by the leader, which
 * runs no batch that comes too early.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { RequestPlace } from "../../host/access.ts";
import type { Clock } from "../../util/clock.ts";
import { setNewest } from "../../util/maps.ts";
import { noop } from "../../util/tasks.ts";
import { sleep, within } from "../../util/timers.ts";
import { type RequestBody, TIMEOUT_MS } from "../protocol.ts";
import { type AdmittedCalls, digestJson } from "./admitted_calls.ts";

/** A request that successors may wait for. */
export interface GateTicket {
  /** Resolves when the commands at the positions from `from` to `to` may be proposed. */
  readonly wait: (
    member: AdmittedCalls,
    from: number,
    to: number,
  ) => Promise<RequestPlace>;
  /** Reports that all its commands have been proposed. */
  readonly pass: () => void;
  /** Reports that the request has ended, whether or not it has passed. */
  readonly end: () => void;
}

/**
 * How long a request waits for a predecessor that this member has not seen. It occupies
 * a connection, which the retry of that predecessor may need.
 */
const MAX_HOLD_MS = 100;
const POLL_MS = 2;
/** A response that is never read does not end its ticket. */
const MAX_TICKETS = 10_000;

export class OrderGate {
  readonly #clock: Clock;
  /** Resolves when a request in progress has passed, by its session and last number. */
  readonly #passing = new Map<string, Promise<void>>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns nothing unless the request has a session. */
  enter(
    { calls, once, order, timeoutMs = Infinity }: RequestBody<unknown>,
  ): GateTicket | undefined {
    if (order === undefined || typeof once !== "object") return;
    const { afterIndex } = once;
    const { first } = order;
    const now = this.#clock.now();
    const deadline = now + Math.min(timeoutMs, TIMEOUT_MS);
    let [after, abandonedAt] = [order.after, now + order.afterMs];
    // The log must not reveal the nonce, and a longer name would shrink results.
    const client = digestJson(once.nonce).slice(0, 16);
    const key = client + (first + calls.length - 1);
    const { promise: passing, resolve: pass } = Promise.withResolvers<void>();
    setNewest(this.#passing, key, passing, MAX_TICKETS);
    return {
      wait: async (member, from, to) => {
        const place = {
          client,
          afterIndex,
          first: first + from,
          after,
          abandonedAt,
        };
        await this.#hold(member, place, Math.min(abandonedAt, deadline));
        if (this.#clock.now() >= deadline) {
          throw new RaftError("timeout", "Cannot run the command in time");
        }
        // The next part of the request follows this one.
        [after, abandonedAt] = [first + to - 1, Infinity];
        return place;
      },
      pass,
      end: () => {
        pass();
        if (this.#passing.get(key) === passing) this.#passing.delete(key);
      },
    };
  }

  /** A member sees only the applied part of what a load balancer has sent elsewhere. */
  async #hold(
    member: AdmittedCalls,
    place: RequestPlace,
    endsAt: number,
  ): Promise<void> {
    const clock = this.#clock;
    const until = Math.min(clock.now() + MAX_HOLD_MS, endsAt);
    while (member.findNewest(place) < place.after && clock.now() < until) {
      const passing = this.#passing.get(place.client + place.after);
      const ms = Math.ceil(endsAt - clock.now());
      if (passing) return await within(passing, ms, { clock }).catch(noop);
      await sleep(POLL_MS, { clock });
    }
  }
}
