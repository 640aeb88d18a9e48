import { describe, it } from "node:test";
import { assertEquals, assertRejects, assertStrictEquals } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { failed } from "../../../../storage/common/errors.ts";
import { IoQueue } from "../../../../storage/common/io_queue.ts";

function newQueue(reported: RaftError[] = []): IoQueue<number> {
  return new IoQueue({
    toFailure: (error) => failed("write", error),
    onFailure: (failure) => void reported.push(failure),
  });
}

describe("IoQueue", () => {
  it("coalesces queued calls, but never into a run that has already started", async () => {
    const queue = newQueue();
    let runs = 0;
    const task = () => Promise.resolve(++runs);
    const calls = [queue.run(task), queue.run(task), queue.run(task)];
    assertEquals(await Promise.all(calls), [1, 2, 2]);
  });

  it("runs one task at a time, even if a task queues another", async () => {
    const queue = newQueue();
    const steps: string[] = [];
    const inner = () => Promise.resolve(steps.push("inner"));
    await queue.run(async () => {
      void queue.run(inner);
      await Promise.resolve();
      return steps.push("outer");
    });
    await queue.idle();
    assertEquals(steps, ["outer", "inner"]);
  });

  it("runs nothing after a failure, and reports it once (H44)", async () => {
    const reported: RaftError[] = [];
    const queue = newQueue(reported);
    let runs = 0;
    const task = () => Promise.resolve(++runs);
    const calls = [
      queue.run(() => Promise.reject(new Error("EIO"))),
      queue.run(task),
    ];
    await Promise.allSettled(calls);
    queue.fail(new Error("another"));
    for (
      const call of [...calls, queue.run(task), queue.current()].map((call) =>
        call.catch((error) => error)
      )
    ) {
      assertStrictEquals(await call, reported[0]);
    }
    assertEquals(
      [runs, reported.map(({ code }) => code)],
      [0, [
        "storageFailed",
      ]],
    );
  });

  it("rejects the callers of a hung task on stop()", async () => {
    const queue = newQueue();
    const call = queue.run(() => new Promise(() => {}));
    queue.stop(new RaftError("stopped", "Cannot write: it crashed"));
    assertEquals((await assertRejects(() => call, RaftError)).code, "stopped");
  });
});
