/** Tests that a queue which has ended says nothing about later calls. */
import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import {
  EXEMPT,
  LoadShedder,
} from "../../../../src/host/limits/load_shedder.ts";

const TIMEOUT_MS = 10_000;
const TICK_MS = 100;

interface History {
  readonly timeoutMs: number;
  readonly stallMs: number;
  /** How much longer the queue is idle than a standing one is remembered. */
  readonly idleMs: number;
  /** A member that has quiesced no longer ticks. */
  readonly ticksWhileIdle: boolean;
  /** True if one of the library's own calls ends the idle time. */
  readonly hasOwnCall: boolean;
  /** Calls that join the queue without a check. */
  readonly uncheckedCount: number;
  readonly callsPerTick: number;
}

const HISTORY: fc.Arbitrary<History> = fc.record({
  timeoutMs: fc.constantFrom(TIMEOUT_MS, 16 * TIMEOUT_MS),
  stallMs: fc.integer({ min: TICK_MS, max: TIMEOUT_MS }),
  idleMs: fc.integer({ min: TICK_MS, max: 60_000 }),
  ticksWhileIdle: fc.boolean(),
  hasOwnCall: fc.boolean(),
  uncheckedCount: fc.constantFrom(0, 16),
  callsPerTick: fc.integer({ min: 32, max: 128 }),
});

/** Returns how many calls of a burst are refused. */
function countRefusals(history: History): number {
  let [now, waiting] = [0, 0];
  const clock = { now: () => now };
  const shedder = new LoadShedder(clock, history.timeoutMs, () => waiting);
  const pass = (ms: number) => {
    for (const end = now + ms; now < end;) shedder.sample(now += TICK_MS);
  };
  const runOwnCall = (ms: number) => {
    waiting++;
    pass(ms);
    waiting--;
    shedder.served(EXEMPT);
  };
  const call = () => shedder.admit(now + TIMEOUT_MS);
  shedder.served(call());

  // A state check stalls, and its report follows at once.
  runOwnCall(history.stallMs);
  runOwnCall(TICK_MS);
  pass(TICK_MS);
  const idleMs = history.timeoutMs / 16 + history.idleMs;
  if (history.ticksWhileIdle) pass(idleMs);
  else now += idleMs;
  if (history.hasOwnCall) runOwnCall(TICK_MS);

  let refusals = 0;
  for (let count = 1; count <= 128; count++) {
    const isChecked = count > history.uncheckedCount;
    if (isChecked && shedder.check(now + TIMEOUT_MS, "Cannot propose")) {
      refusals++;
    } else {
      call();
      waiting++;
    }
    if (count % history.callsPerTick === 0) pass(TICK_MS);
  }
  return refusals;
}

describe("A load shedder", () => {
  it("never counts idle time as waiting", () =>
    fc.assert(
      fc.property(
        HISTORY,
        (history) => assertEquals(countRefusals(history), 0),
      ),
      { numRuns: 500, seed: 1 },
    ));
});
