import { assertEquals } from "@std/assert";
import { getEventListeners } from "node:events";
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
    assertEquals(
      [kept.signal.reason, released.signal.aborted],
      ["late", false],
    );
  });

  it("stops listening once it has aborted, whatever the cause", () => {
    for (const isDirect of [true, false]) {
      const [first, lasting] = [new AbortController(), new AbortController()];
      const joined = joinSignals(first.signal, lasting.signal);
      (isDirect ? joined : first).abort("why");
      assertEquals(joined.signal.reason, "why");
      assertEquals(first.signal.aborted, !isDirect);
      assertEquals(getEventListeners(lasting.signal, "abort"), []);
    }
  });
});
