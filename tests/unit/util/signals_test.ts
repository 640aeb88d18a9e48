import { assertEquals, assertThrows } from "@std/assert";
import { describe, it, mock } from "node:test";
import { onStopRequest, ownProcess } from "../../../src/util/signals.ts";

describe("onStopRequest()", () => {
  it("counts a signal once if a wrapper such as `deno task` repeats it", () => {
    let now = 0;
    const calls: string[] = [];
    const listeners = new Map<string, () => void>();
    const mocks = [
      mock.method(ownProcess(), "on", listeners.set.bind(listeners)),
      mock.method(ownProcess(), "exit", (code: number) => {
        throw new Error(`exit ${code}`);
      }),
      mock.method(performance, "now", () => now),
    ];
    try {
      onStopRequest((signal) => calls.push(`${signal} at ${now}`));
      const deliver = () => listeners.get("SIGTERM")?.();
      for (now of [0, 3]) deliver();
      now = 1_500;
      assertThrows(deliver, Error, "exit 143");
    } finally {
      for (const { mock } of mocks) mock.restore();
    }
    assertEquals(calls, ["SIGTERM at 0"]);
  });
});
