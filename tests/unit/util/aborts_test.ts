import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { joinSignals } from "../../../src/util/aborts.ts";

describe("joinSignals()", () => {
  it("has the reason of a signal that has already aborted", () => {
    const { signal } = joinSignals(undefined, AbortSignal.abort("early"));
    assertEquals(signal.reason, "early");
  });

  it("follows a signal until it is released", () => {
    const controller = new AbortController();
    const kept = joinSignals(controller.signal);
    const released = joinSignals(controller.signal);
    released.release();
    controller.abort("late");
    assertEquals([kept.signal.reason, released.signal.aborted], [
      "late",
      false,
    ]);
  });
});
