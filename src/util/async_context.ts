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

/** Captures the current context, without enabling Node 20's promise hooks. */
export function captureContext(): RunInContext {
  if (Resource === undefined) return (work) => work();
  const resource = new Resource("Balsa");
  return (work) => resource.runInAsyncScope(work);
}

/** No documented API creates an empty context, so this one stands in for it. */
const runInModuleContext = captureContext();

/** Runs `work`, and all that it starts, outside any caller's context. */
export function runDetached<T>(work: () => T): T {
  // Deno needs no new resource, and takes a microsecond to create one.
  if ("Deno" in globalThis) return runInModuleContext(work);
  // Node 20 keeps stores on the resource, where an `enterWith` would last forever.
  return runInModuleContext(() => captureContext()(work));
}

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
