/**
 * Time limits, and pauses that let other work continue.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { joinSignals } from "../internal/server.ts";

/**
 * Runs `work` with a signal that aborts after `ms` or with `signal`. On Node 20,
 * the garbage collection can remove the timer of an `AbortSignal.timeout` that only
 * `AbortSignal.any` refers to.
 */
export async function withLimit<T>(
  ms: number,
  signal: AbortSignal,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const limit = new AbortController();
  const timer = setTimeout(
    () => limit.abort(new Error("The time limit has passed")),
    ms,
  );
  const joined = joinSignals(signal, limit.signal);
  try {
    return await work(joined.signal);
  } finally {
    clearTimeout(timer);
    joined.release();
  }
}

let next: Promise<void> | undefined;

/**
 * Lets the process finish the work of this turn of the event loop first. All calls
 * in the same turn return the same promise. Long work needs a timer instead,
 * because Deno can run about 60 such turns before it reads its sockets again.
 */
export function nextTask(): Promise<void> {
  return next ??= new Promise((resolve) => {
    setImmediate(() => {
      next = undefined;
      resolve();
    });
  });
}
