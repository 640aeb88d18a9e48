/**
 * Saves the clocks and timers on import, so that clients and test clusters keep
 * running when a test installs fake timers.
 *
 * @module
 */
import type { TimeGlobals } from "./clock.ts";

export const REAL_TIME: TimeGlobals = {
  Date: { now: Date.now },
  performance: { now: performance.now.bind(performance) },
  setTimeout: setTimeout.bind(globalThis),
  clearTimeout: clearTimeout.bind(globalThis),
  setImmediate: Reflect.get(globalThis, "setImmediate"),
};

/** Vitest, Jest, Sinon and Bun mark their fake timers with this property. */
export const WERE_FAKE = Boolean(Reflect.get(setTimeout, "clock"));

/** @throws {Error} If the timers were already fake on import. */
export function getRealTime(): TimeGlobals {
  if (!WERE_FAKE) return REAL_TIME;
  throw new Error(
    "Cannot run a cluster: fake timers were installed before Balsa was imported, so no leader would be elected. Call useFakeTimers() later, for example in beforeEach()",
  );
}
