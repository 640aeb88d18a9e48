import { describe, it } from "node:test";
import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import { SimRandom } from "../../../../src/simulator/mod.ts";
import { Violation } from "../../../../src/simulator/base/violation.ts";
import {
  EventQueue,
  VirtualTime,
} from "../../../../src/simulator/base/virtual_time.ts";
import { newTime } from "../../../support/simulator/fixtures.ts";

describe("VirtualTime", () => {
  it("runs one event at a time, in order", async () => {
    const time = newTime();
    const seen: [string, number][] = [];
    const plan = (delayMs: number, name: string) =>
      time.later(delayMs, { type: name }, () => seen.push([name, time.now]));
    plan(20, "third");
    plan(5, "first");
    plan(5, "second");
    await time.runUntil(10);
    assertEquals(seen, [["first", 5], ["second", 5]]);
    assertEquals([time.now, time.steps], [10, 2]);
    await time.runUntil(20);
    assertEquals(seen.at(-1), ["third", 20]);
  });

  it("settles all promises before the next event", async () => {
    const seen: string[] = [];
    const time = new VirtualTime({
      observe: ({ type }) => seen.push(`${type} is over`),
      maxSteps: () => Infinity,
    });
    time.later(1, { type: "first" }, () => {
      (async () => {
        for (let i = 0; i < 50; i++) await Promise.resolve();
        seen.push("a long chain");
      })();
    });
    time.later(1, { type: "second" }, () => seen.push("second"));
    await time.runUntil(1);
    assertEquals(seen, [
      "a long chain",
      "first is over",
      "second",
      "second is over",
    ]);
  });

  it("stops at the first reported error and rejects with it", async () => {
    const time = newTime();
    const seen: string[] = [];
    time.later(1, { type: "bad" }, () => {
      time.fail(new Error("the first"));
      time.fail(new Error("the second"));
      seen.push("bad");
    });
    time.later(2, { type: "never" }, () => seen.push("never"));
    await assertRejects(() => time.runUntil(10), Error, "the first");
    assertEquals(seen, ["bad"]);
  });

  it("detects a livelock", async () => {
    const time = new VirtualTime({ observe: () => {}, maxSteps: () => 100 });
    const goRound = () => time.later(0, { type: "echo" }, goRound);
    goRound();
    const error = await assertRejects(
      () => time.runUntil(10),
      Violation,
      "The run has processed 100 events after 0 ms",
    );
    assertEquals(error.check, "progress");
  });
});

describe("EventQueue", () => {
  it("orders events by time, then by the order of scheduling", () => {
    const queue = new EventQueue<string>();
    queue.schedule(5, "c");
    queue.schedule(0, "a");
    queue.schedule(5, "d");
    queue.schedule(0, "b");
    const order = [queue.next(), queue.next(), queue.next(), queue.next()];
    assertEquals(order, ["a", "b", "c", "d"]);
    assertEquals(queue.now, 5);
    assertEquals(queue.next(), undefined);
  });

  it("returns events in the same order as a sorted list", () => {
    const random = new SimRandom(1);
    const queue = new EventQueue<number>();
    let model: { time: number; id: number }[] = [];
    for (let id = 0; id < 3_000; id++) {
      if (random.chance(0.6)) {
        const delay = random.below(50);
        queue.schedule(delay, id);
        model.push({ time: queue.now + delay, id });
        continue;
      }
      model.sort((a, b) => a.time - b.time || a.id - b.id);
      const [first, ...rest] = model;
      model = rest;
      assertEquals(queue.nextTime, first?.time ?? Infinity);
      assertEquals(queue.next(), first?.id);
    }
  });

  it("advanceTo() advances the time, but not beyond the next event", () => {
    const queue = new EventQueue<string>();
    queue.schedule(10, "later");
    queue.advanceTo(4);
    assertEquals(queue.now, 4);
    queue.advanceTo(40);
    assertEquals(queue.now, 10);
  });

  it("rejects invalid delays", () => {
    const queue = new EventQueue<string>();
    for (const delay of [-1, 0.5, NaN, Infinity]) {
      assertThrows(() => queue.schedule(delay, "x"), RangeError, "its time is");
    }
    assertEquals(queue.nextTime, Infinity);
  });
});
