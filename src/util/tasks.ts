/**
 * Promises that no caller awaits.
 *
 * @module
 */

export function noop(): void {}

/**
 * Tracks background work, such as storage writes, and ensures that every
 * failure is handled (H125).
 */
export class Tasks {
  /** One promise for each running task. It resolves even if the task fails. */
  readonly #running = new Set<Promise<void>>();
  readonly #onError: (error: unknown) => void;

  /** @param onError Handles the failures of tasks without their own handler. */
  constructor(onError: (error: unknown) => void) {
    this.#onError = onError;
  }

  /**
   * Adds a task. If `work` rejects, calls `onError` with the reason. `onError`
   * must not throw.
   */
  start(
    work: Promise<void>,
    onError: (error: unknown) => void = this.#onError,
  ): void {
    const task: Promise<void> = work.catch(onError).then(() => {
      this.#running.delete(task);
    });
    this.#running.add(task);
  }

  /** Resolves when no task is running. Also waits for tasks added meanwhile. */
  async idle(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running);
  }
}

/** Runs a step for each item, `count` at a time. The step must not throw. */
export async function inParallel<T>(
  items: readonly T[],
  count: number,
  step: (item: T) => Promise<void>,
): Promise<void> {
  const rest = items.values();
  const next = async () => {
    for (const item of rest) await step(item);
  };
  const length = Math.min(items.length, count);
  await Promise.all(Array.from({ length }, next));
}

/** Returns a function that runs each task once all earlier ones have settled. */
export function serialQueue(): <T>(task: () => T | Promise<T>) => Promise<T> {
  let last = Promise.resolve();
  return (task) => {
    const done = last.then(task);
    last = done.then(noop, noop);
    return done;
  };
}
