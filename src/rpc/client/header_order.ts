/**
 * Keeps commands in the order of their calls while a `headers` function runs. A
 * command's session is unknown until then, so all later commands wait for it.
 *
 * @module
 */
import type { Wait } from "../../host/calls/pending_call.ts";
import type { Clock } from "../../util/clock.ts";
import { noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";

interface WaitingCommand {
  readonly deadline: number;
  wake: () => void;
}

export class HeaderOrder {
  readonly #clock: Clock;
  /** Oldest first. */
  readonly #waiting = new Set<WaitingCommand>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * Resolves like `reading`, after the earlier calls of this method, or with
   * `undefined` if that takes until the deadline.
   */
  async wait<T>(
    reading: Promise<T>,
    { deadline, signal }: Wait,
  ): Promise<T | undefined> {
    const clock = this.#clock;
    const command = { deadline, wake: noop };
    this.#waiting.add(command);
    try {
      const read = await reading;
      for (let now = clock.now(); now < deadline; now = clock.now()) {
        const [first = command] = this.#waiting;
        if (first === command) return read;
        // A Worker drops a command, and its timer, when its incoming request ends.
        if (first.deadline <= now) this.#leave(first);
        else {
          const woken = new Promise<void>((wake) => command.wake = wake);
          const ms = Math.ceil(Math.min(first.deadline, deadline) - now);
          await within(woken, ms, { clock, signal }).catch(noop);
          signal?.throwIfAborted();
        }
      }
    } finally {
      this.#leave(command);
    }
  }

  #leave(command: WaitingCommand): void {
    this.#waiting.delete(command);
    const [next] = this.#waiting;
    next?.wake();
  }
}
