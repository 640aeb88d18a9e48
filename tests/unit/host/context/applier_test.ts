import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Entry } from "../../../../src/core/types.ts";
import { Applier } from "../../../../src/host/context/applier.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";

function entries(count: number): Entry[] {
  return Array.from({ length: count }, (_, position) => ({
    type: "noop",
    term: 1,
    index: position + 1,
  }));
}

/** Applies one slice, if there is any. */
function step(applier: Applier<null>): void {
  if (applier.hasWork) applier.apply(applier.nextSlice(false));
}

describe("Applier", () => {
  /** @param costOf Returns how long a slice of this length takes, in ms. */
  function applier(costOf: (length: number) => number) {
    const clock = new ManualClock();
    /** The indexes of the applied entries. */
    const applied: number[] = [];
    /** The lengths of the slices. */
    const slices: number[] = [];
    const made = new Applier<null>({
      apply: (slice) => {
        applied.push(...slice.map(({ index }) => index));
        slices.push(slice.length);
        clock.skip(costOf(slice.length));
        return slice.map(() => ({ type: "none" }));
      },
    }, clock);
    return { applier: made, applied, slices };
  }

  it("halves the number of entries per slice for a slow machine, down to one (H110)", () => {
    const { applier: slow, slices } = applier((length) => 0.1 * length + 2);
    slow.push(entries(200));
    while (slow.hasWork) step(slow);
    assertEquals(slices.slice(0, 8), [64, 32, 16, 8, 4, 2, 1, 1]);
  });

  it("fits the next slice into a turn after a very slow one, however small (H110)", () => {
    for (const count of [3, 64]) {
      const { applier: slow, slices } = applier((length) => 5 * length);
      slow.push(entries(count));
      slow.push(entries(10));
      while (slow.hasWork) step(slow);
      assertEquals(slices.slice(0, 3), [count, 2, 1]);
    }
  });

  it("doubles the number of entries per slice for a fast machine, up to a limit", () => {
    const { applier: quick, slices } = applier(() => 0);
    quick.push(entries(5_000));
    while (quick.hasWork) step(quick);
    const full = Array.from({ length: 18 }, () => 256);
    assertEquals(slices, [64, 128, ...full, 200]);
  });

  it("begins with a small slice after a pause, because the new commands may have large results", () => {
    const { applier: quick, slices } = applier(() => 0);
    quick.push(entries(1_000));
    while (quick.hasWork) step(quick);
    slices.length = 0;
    quick.push(entries(400));
    while (quick.hasWork) step(quick);
    assertEquals(slices, [64, 128, 208]);
  });

  it("applies large entries in small slices, but at least one at a time", () => {
    const { applier: made, slices } = applier(() => 0);
    made.push([50, 50, 50, 50, 500, 500, 1, 1].map((kib, at) => ({
      type: "command",
      index: at + 1,
      term: 1,
      data: new Uint8Array(kib << 10),
    })));
    while (made.hasWork) step(made);
    assertEquals(slices, [3, 2, 1, 2]);
  });

  it("applies every entry once and in order, for all batch and slice sizes", () => {
    const { applier: made, applied } = applier((length) => length % 3);
    const all = entries(1_000);
    let from = 0;
    for (let size = 0; from < all.length; size = (size + 1) % 97) {
      made.push(all.slice(from, from + size));
      from += size;
      step(made);
    }
    while (made.hasWork) step(made);
    assertEquals(applied, all.map(({ index }) => index));
  });
});
