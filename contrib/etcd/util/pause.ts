/**
 * Timeouts, and yielding to the event loop.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { joinSignals } from "../internal/server.ts";

/**
 * Runs `work` with a signal that aborts after `ms` or with `signal`. Avoids
 * `AbortSignal.timeout`, which Node 20 can garbage-collect if only
 * `AbortSignal.any` refers to it.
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
 * Resolves after the current turn of the event loop, with one promise shared by
 * all callers. Long work needs a timer instead, because Deno can run about 60
 * such turns without polling its sockets.
 */
export function nextTask(): Promise<void> {
  return next ??= new Promise((resolve) => {
    setImmediate(() => {
      next = undefined;
      resolve();
    });
  });
}
