/**
 * Serializes storage I/O. The host has only one write in flight, but
 * compactions, snapshots and cleanup run concurrently with it.
 *
 * @module
 */
import type { RaftError } from "../../src/contracts/errors.ts";

/** Options of {@linkcode IoQueue}. */
export interface IoQueueOptions {
  /** Converts the first error into the one that all callers get. */
  readonly toFailure: (error: unknown) => RaftError;
  /** Called once, after the pending calls have been rejected. */
  readonly onFailure?: (failure: RaftError) => void;
}

/** Runs tasks in order, and stops permanently at the first failure (H44). */
export class IoQueue<Result = void> {
  readonly #options: IoQueueOptions;
  readonly #waiting = new Map<
    () => Promise<Result>,
    PromiseWithResolvers<Result>
  >();
  #running: PromiseWithResolvers<Result> | undefined;
  #loop: Promise<void> = Promise.resolve();
  #failure: RaftError | undefined;

  constructor(options: IoQueueOptions) {
    this.#options = options;
  }

  /** The error that all calls reject with, if any. */
  get failure(): RaftError | undefined {
    return this.#failure;
  }

  get isBusy(): boolean {
    return this.#running !== undefined;
  }

  /**
   * Runs `task` after all earlier tasks, or synchronously if there are none.
   * Callers that queue the same function share one run, so a write waits for
   * one flush even if a thousand groups have just been compacted.
   */
  run(task: () => Promise<Result>): Promise<Result> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    const outcome = this.#waiting.get(task) ?? Promise.withResolvers<Result>();
    this.#waiting.set(task, outcome);
    if (!this.isBusy) this.#loop = this.#drain();
    return outcome.promise;
  }

  /** Waits for the running task, if any. */
  async current(): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure;
    await this.#running?.promise;
  }

  /** Resolves when the queue has drained. Never rejects. */
  idle(): Promise<void> {
    return this.#loop;
  }

  /** Stops the queue because the disk is no longer reliable, and reports it. */
  fail(error: unknown): void {
    if (this.#failure !== undefined) return;
    const failure = this.#options.toFailure(error);
    this.stop(failure);
    this.#options.onFailure?.(failure);
  }

  /** Rejects all pending and later calls, even if the running task hangs. */
  stop(reason: RaftError): void {
    this.#failure ??= reason;
    this.#running?.reject(reason);
    for (const { reject } of this.#waiting.values()) reject(reason);
    this.#waiting.clear();
  }

  async #drain(): Promise<void> {
    // The iterator also visits tasks that are added meanwhile.
    for (const [task, outcome] of this.#waiting) {
      this.#waiting.delete(task);
      this.#running = outcome;
      try {
        outcome.resolve(await task());
      } catch (error) {
        this.fail(error);
      }
    }
    this.#running = undefined;
  }
}
