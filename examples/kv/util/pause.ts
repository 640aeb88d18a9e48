/**
 * Pauses that let other work continue.
 *
 * @module
 */
import { setImmediate } from "node:timers";

/** Waits for `ms` or until the signal aborts. */
export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, Math.max(ms, 0));
    signal?.addEventListener("abort", end);
    if (signal?.aborted === true) end();
  });
}

/**
 * Runs `work` with a signal that aborts after `ms` or with `signal`. Do not use
 * `AbortSignal.any` instead: on Node 20, `signal` keeps some memory for each
 * call, and the garbage collection can remove the timer of
 * `AbortSignal.timeout`.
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
  const abort = () => limit.abort(signal.reason);
  signal.addEventListener("abort", abort);
  if (signal.aborted) abort();
  try {
    return await work(limit.signal);
  } finally {
    clearTimeout(timer);
    signal.removeEventListener("abort", abort);
  }
}

let next: Promise<void> | undefined;

/**
 * Lets the process do its other work first, for example read from sockets. All
 * calls in the same turn of the event loop return the same promise.
 */
export function nextTask(): Promise<void> {
  return next ??= new Promise((resolve) => {
    setImmediate(() => {
      next = undefined;
      resolve();
    });
  });
}
