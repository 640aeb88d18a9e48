/** Tests that a queue which has ended says nothing about later calls. */
import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import {
  EXEMPT,
  LoadShedder,
} from "../../../../src/host/engine/load_shedder.ts";

const TIMEOUT_MS = 10_000;
const TICK_MS = 100;

/** Returns how many calls of a burst are refused. */
function countRefusals(stallMs: number, idleMs: number): number {
  let [now, waiting] = [0, 0];
  const shedder = new LoadShedder(
    { now: () => now },
    TIMEOUT_MS,
    () => waiting,
  );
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
  runOwnCall(stallMs);
  runOwnCall(TICK_MS);
  pass(idleMs);
  runOwnCall(TICK_MS);

  let refusals = 0;
  for (let count = 0; count < 128; count++) {
    if (shedder.check(now + TIMEOUT_MS, "Cannot propose")) refusals++;
    else {
      call();
      waiting++;
    }
  }
  return refusals;
}

describe("A load shedder", () => {
  it("does not count the time between the library's own calls as waiting", () => {
    for (let stallMs = TICK_MS; stallMs < TIMEOUT_MS; stallMs *= 2) {
      for (let idleMs = 1_000; idleMs < 60_000; idleMs *= 2) {
        const refusals = countRefusals(stallMs, idleMs);
        assertEquals(refusals, 0, `stall: ${stallMs} ms, idle: ${idleMs} ms`);
      }
    }
  });
});
