/**
 * Saves the clocks and timers on import, so that clusters keep running when a test
 * installs fake timers.
 *
 * @module
 */
import type { TimeGlobals } from "../util/clock.ts";

const SAVED: TimeGlobals = {
  Date: { now: Date.now },
  performance: { now: performance.now.bind(performance) },
  setTimeout: setTimeout.bind(globalThis),
  clearTimeout: clearTimeout.bind(globalThis),
  setImmediate: Reflect.get(globalThis, "setImmediate"),
};

/** Vitest, Jest, Sinon and Bun mark their fake timers with this property. */
const WERE_FAKE = Boolean(Reflect.get(setTimeout, "clock"));

/** @throws {Error} If the timers were already fake on import. */
export function getRealTime(): TimeGlobals {
  if (!WERE_FAKE) return SAVED;
  throw new Error(
    "Cannot run a cluster: fake timers were installed before Balsa was imported, so no leader would be elected. Call useFakeTimers() later, for example in beforeEach()",
  );
}
