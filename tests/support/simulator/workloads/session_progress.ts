/**
 * Checks that a remote command waits only for the unsettled commands of its own
 * user: not for other users, and not for calls that have failed or were aborted.
 *
 * @module
 */
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { Clock } from "../../../../src/util/clock.ts";
import { getOrAdd } from "../../../../src/util/maps.ts";

/** Enough for the command's own `headers`, and for those of the earlier ones. */
const MAX_WAIT_MS = 500;

interface Session {
  unsettledCount: number;
  requestCount: number;
  /** The end of the user's latest `Retry-After`. */
  heldUntil: number;
}

export class SessionProgress {
  readonly #clock: Clock;
  readonly #sessions = new Map<unknown, Session>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Reports a request of the user. */
  sent(user: unknown, responding: Promise<Response>): Promise<Response> {
    const session = this.#sessionOf(user);
    session.requestCount++;
    return responding.then((response) => {
      const ms = 1_000 * Number(response.headers.get("retry-after"));
      if (ms === 0) return response;
      session.heldUntil = Math.max(session.heldUntil, this.#clock.now() + ms);
      return response;
    });
  }

  /** Reports a command, and returns a function to call when it has settled. */
  started(user: string): () => void {
    const [clock, session] = [this.#clock, this.#sessionOf(user)];
    const [startedAt, { requestCount }] = [clock.now(), session];
    const isFirst = session.unsettledCount++ === 0;
    const timer = clock.setTimer(() => {
      const isSent = session.requestCount > requestCount;
      if (isSent || !isFirst || session.heldUntil > startedAt) return;
      fail(
        "progress",
        `A remote command of ${user} is still unsent after ${MAX_WAIT_MS} ms, although all earlier ones have settled`,
      );
    }, MAX_WAIT_MS);
    return () => {
      session.unsettledCount--;
      clock.clearTimer(timer);
    };
  }

  #sessionOf(user: unknown): Session {
    const idle = { unsettledCount: 0, requestCount: 0, heldUntil: -Infinity };
    return getOrAdd(this.#sessions, user, () => idle);
  }
}
