/**
 * Keeps commands in the order of their calls while a `headers` function runs.
 *
 * A command's user is unknown until its headers are ready, so later commands wait
 * for it only briefly. It fails if a command with equal headers has overtaken it.
 *
 * @module
 */
import type { Clock } from "../util/clock.ts";
import { setNewest } from "../util/maps.ts";
import type { SentCall } from "./protocol.ts";
import { notSentError } from "./shared_request.ts";

interface WaitingCommand {
  readonly number: number;
  /** Set once its headers are ready. */
  resume?: () => void;
}

/** How long a command whose headers are ready waits for earlier commands. */
const MAX_HEADERS_WAIT_MS = 100;
const MAX_REMEMBERED = 1_000;

export class HeaderOrder {
  readonly #clock: Clock;
  /** Oldest first. */
  readonly #waiting = new Set<WaitingCommand>();
  /** The number of the latest command that has overtaken others, by its headers. */
  readonly #overtakers = new Map<string, number>();
  #overtakenCount = 0;
  #count = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * Resolves like `reading`, after the earlier calls of this method.
   *
   * @throws {RaftError} `timeout` if a call with equal headers has overtaken it.
   */
  async wait<T extends { readonly headersKey: string }>(
    call: SentCall,
    reading: Promise<T>,
  ): Promise<T> {
    const command: WaitingCommand = { number: ++this.#count };
    this.#waiting.add(command);
    try {
      const read = await reading;
      if (this.#waiting.has(command)) await this.#takeTurn(command);
      this.#checkOrder(call, read.headersKey, command.number);
      return read;
    } finally {
      if (this.#waiting.delete(command)) this.#release();
      else if (!command.resume) this.#overtakenCount--;
    }
  }

  #takeTurn(command: WaitingCommand): Promise<void> {
    const clock = this.#clock;
    // Subscribe first, so that the commands continue in the order of `resume`.
    const resumed = new Promise<void>((resume) => command.resume = resume)
      .then(() => timer === undefined ? undefined : clock.clearTimer(timer));
    this.#release();
    const timer = this.#waiting.has(command)
      ? clock.setTimer(() => this.#release(command.number), MAX_HEADERS_WAIT_MS)
      : undefined;
    return resumed;
  }

  /** Resumes commands in order, and passes over the unready ones before `number`. */
  #release(number = 0): void {
    for (const command of this.#waiting) {
      if (command.resume) command.resume();
      else if (command.number < number) this.#overtakenCount++;
      else return;
      this.#waiting.delete(command);
    }
  }

  #checkOrder(call: SentCall, headersKey: string, number: number): void {
    if (this.#overtakenCount === 0) return this.#overtakers.clear();
    if (number > (this.#overtakers.get(headersKey) ?? 0)) {
      return setNewest(this.#overtakers, headersKey, number, MAX_REMEMBERED);
    }
    throw notSentError(
      call,
      "its headers took so long that a later command with equal headers was sent first",
    );
  }
}
