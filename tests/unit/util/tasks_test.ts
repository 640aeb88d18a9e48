import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { noop, Tasks } from "../../../src/util/tasks.ts";

describe("Tasks", () => {
  it("uses the default error handler for a task that has none", async () => {
    const seen: unknown[] = [];
    const tasks = new Tasks((error) => seen.push(error));
    tasks.start(Promise.reject("own"), noop);
    tasks.start(Promise.reject("default"));
    await tasks.idle();
    assertEquals(seen, ["default"]);
  });

  it("passes every failure to its handler, and also waits for tasks that other tasks start (H125)", async () => {
    const tasks = new Tasks(noop);
    const seen: unknown[] = [];
    const second = async () => {
      await Promise.resolve();
      seen.push("second");
    };
    const first = async () => {
      await Promise.resolve();
      tasks.start(second(), () => {});
      throw new Error("first");
    };
    tasks.start(first(), (error) => seen.push(String(error)));
    await tasks.idle();
    assertEquals(seen.map(String).sort(), ["Error: first", "second"]);
  });
});
