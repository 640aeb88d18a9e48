/**
 * Keeps commands in the order of their calls while a `headers` function runs.
 *
 * A command's user is unknown until its headers are ready. So if the client acts for
 * several users, later commands wait for it only briefly. It fails if a command
 * with equal headers has overtaken it.
 *
 * @module
 */
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";
import type { Clock } from "../../util/clock.ts";
import { setNewest } from "../../util/maps.ts";
import type { SentCall } from "../protocol.ts";
import { notSentError } from "./shared_request.ts";

interface WaitingCommand {
  readonly number: number;
  /** Set once its headers are ready. */
  resume?: () => void;
}

const BRIEF_WAIT_MS = 100;
/** One user's headers may take this many times longer in one call than in another. */
const LATENCY_SPREAD = 5;
/** A client has one user if its headers have not changed for this long. */
const ONE_USER_MS = 60_000;
const MAX_REMEMBERED = 1_000;

export class HeaderOrder {
  readonly #clock: Clock;
  /** Oldest first. */
  readonly #waiting = new Set<WaitingCommand>();
  /** The number of the latest command that has overtaken others, by its headers. */
  readonly #overtakers = new Map<string, number>();
  #overtakenCount = 0;
  #count = 0;
  #latestKey: string | undefined;
  #changedAt = -Infinity;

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
    timeoutMs: number,
    signal: AbortSignal | undefined,
  ): Promise<T> {
    const command: WaitingCommand = { number: ++this.#count };
    this.#waiting.add(command);
    const startedAt = this.#clock.now();
    try {
      const read = await reading;
      signal?.throwIfAborted();
      const readMs = this.#clock.now() - startedAt;
      const waitMs = Math.min(
        (timeoutMs - readMs) / 2,
        this.#hasOneUser(read.headersKey)
          ? Infinity
          : BRIEF_WAIT_MS + (LATENCY_SPREAD - 1) * readMs,
      );
      if (this.#waiting.has(command)) {
        await this.#takeTurn(command, waitMs, signal);
      }
      signal?.throwIfAborted();
      this.#checkOrder(call, read.headersKey, command.number);
      return read;
    } finally {
      if (this.#waiting.delete(command)) this.#release();
      else if (!command.resume) this.#overtakenCount--;
    }
  }

  #hasOneUser(headersKey: string): boolean {
    const now = this.#clock.now();
    if (headersKey !== (this.#latestKey ?? headersKey)) this.#changedAt = now;
    this.#latestKey = headersKey;
    return now - this.#changedAt > ONE_USER_MS;
  }

  #takeTurn(
    command: WaitingCommand,
    waitMs: number,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    const clock = this.#clock;
    const abort = () => command.resume?.();
    // Subscribe first, so that the commands continue in the order of `resume`.
    const resumed = new Promise<void>((resume) => command.resume = resume).then(
      () => {
        if (signal) removeOnAbort(signal, abort);
        if (timer !== undefined) clock.clearTimer(timer);
      },
    );
    if (signal) addOnAbort(signal, abort);
    this.#release();
    const timer = this.#waiting.has(command)
      ? clock.setTimer(() => this.#release(command.number), waitMs)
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
