/**
 * Keeps one caller's `AsyncLocalStorage` stores out of work that serves others.
 *
 * Timers, sockets and promises inherit the context of whoever creates them, so
 * shared work would otherwise run as the user who happened to trigger it.
 *
 * @module
 */
import type { Clock } from "./clock.ts";
import { builtinModule, isWorkerd } from "./runtime.ts";

/** Calls `work` synchronously, in a specific asynchronous context. */
export type RunInContext = <T>(work: () => T) => T;

interface AsyncHooks {
  AsyncResource: new (type: string) => { runInAsyncScope: RunInContext };
}

// workerd refuses to enter a context outside the request that captured it.
const Resource = isWorkerd()
  ? undefined
  : builtinModule<AsyncHooks>("node:async_hooks")?.AsyncResource;

/** Captures the current context. */
export function captureContext(): RunInContext {
  if (Resource === undefined) return (work) => work();
  const resource = new Resource("Balsa");
  return (work) => resource.runInAsyncScope(work);
}

/**
 * Runs `work`, and all that it starts, outside any caller's context. No documented
 * API creates an empty context, so that of this module stands in for it.
 */
export const runDetached: RunInContext = captureContext();

/** Returns a clock whose callbacks neither see nor retain a caller's context. */
export function detachClock(clock: Clock): Clock {
  return {
    now: () => clock.now(),
    wallNow: () => clock.wallNow(),
    random: () => clock.random(),
    // A clock may run several callbacks from one macrotask, so each detaches itself.
    schedule: (callback) => clock.schedule(() => runDetached(callback)),
    setTimer: (callback, delayMs) =>
      runDetached(() => clock.setTimer(() => runDetached(callback), delayMs)),
    clearTimer: (timer) => clock.clearTimer(timer),
    ...clock.planWakeUp && { planWakeUp: clock.planWakeUp.bind(clock) },
  };
}
