import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { paced } from "../../../../src/host/snapshots/chunk_streams.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks, watch } from "../../../support/host/world.ts";

const NEVER = new AbortController().signal;

describe("paced()", () => {
  async function* chunks(count: number, bytes: number) {
    for (let at = 0; at < count; at++) yield new Uint8Array(bytes).fill(at);
  }

  it("lets other work run after each slice, and does not change the chunks (H74)", async () => {
    for (const [count, bytes] of [[16, 100_000], [2_000, 10]] as const) {
      const clock = new ManualClock();
      const taken: number[] = [];
      const draw = async () => {
        const source = paced(chunks(count, bytes), { clock, signal: NEVER });
        for await (const chunk of source) taken.push(chunk[0] ?? -1);
      };
      const drawn = watch(draw());
      let slices = 0;
      while (drawn().type === "pending") {
        // Wait longer than any slice needs.
        for (let wait = 0; wait < 100; wait++) await microtasks();
        if (clock.runScheduled()) slices++;
      }
      const wanted = Array.from({ length: count }, (_, at) => at % 256);
      assertEquals(taken, wanted);
      assert(slices >= 5, `${slices} slices`);
    }
  });

  it("stops waiting for the next chunk when it is aborted", async () => {
    const clock = new ManualClock();
    const controller = new AbortController();
    async function* hanging() {
      yield new Uint8Array(1);
      await new Promise<void>(() => {});
    }
    const source = paced(hanging(), { clock, signal: controller.signal });
    assertEquals((await source.next()).done, false);
    const next = source.next();
    controller.abort(new Error("enough"));
    await assertRejects(() => next, Error, "enough");
  });

  for (
    const [sliceMs, pauses] of [[0, 0], [0.5, 4], [1, 8], [5, 16]] as const
  ) {
    it(`pauses ${pauses} times in 16 slices of ${sliceMs} ms in the background (H74)`, async () => {
      const clock = new ManualClock();
      const draw = async () => {
        const pace = { clock, signal: NEVER, inBackground: true };
        for await (const _ of paced(chunks(16, 1 << 20), pace)) {
          clock.skip(sliceMs);
        }
      };
      const drawn = watch(draw());
      const counts = { pauses: 0, yields: 0 };
      while (drawn().type === "pending") {
        for (let wait = 0; wait < 100; wait++) await microtasks();
        if (clock.runScheduled()) counts.yields++;
        else if (clock.fireNext(Infinity)) counts.pauses++;
      }
      assertEquals(counts, { pauses, yields: 16 - pauses });
    });
  }

  it("ends a pause immediately when it is aborted, and leaves no timer", async () => {
    const clock = new ManualClock();
    const controller = new AbortController();
    const pace = { clock, signal: controller.signal, inBackground: true };
    const source = paced(chunks(2, 1 << 20), pace);
    assertEquals((await source.next()).done, false);
    clock.skip(10);
    const next = source.next();
    await microtasks();
    assertEquals(clock.timerCount, 1);
    controller.abort(new Error("enough"));
    await assertRejects(() => next, Error, "enough");
    assertEquals(clock.timerCount, 0);
  });

  it("closes its source when the reader stops", async () => {
    let isOpen = true;
    async function* source() {
      try {
        for (;;) yield new Uint8Array(1);
      } finally {
        isOpen = false;
      }
    }
    const options = { clock: new ManualClock(), signal: NEVER };
    for await (const chunk of paced(source(), options)) {
      assertEquals(chunk.length, 1);
      break;
    }
    await microtasks();
    assertEquals(isOpen, false);
  });
});
