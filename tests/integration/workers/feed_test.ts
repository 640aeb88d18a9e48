import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import { FeedReader } from "../../support/host/feeds.ts";
import { Journal } from "../../support/host/machines.ts";
import { lines } from "../../support/host/world.ts";
import { until } from "../../support/waiting.ts";
import { withWorkerGroup, type WorkerScene } from "./worker_group.ts";

/** A journal whose events are the lengths of the words in a line. */
class Lengths extends Journal {
  /** Number of calls of `eventsOf`. */
  callCount = 0;

  eventsOf(line: string): number[] {
    this.callCount++;
    return line.split(" ").map((word) => word.length);
  }
}

type Scene = WorkerScene<Lengths>;

/** Runs a test with a group in a worker. Its history has 100 events. */
function withWorker(test: (scene: Scene) => Promise<void>) {
  return withWorkerGroup(new Lengths(), { maxFeedEvents: 100 }, test);
}

/** Returns a reader that has received an event and waits for the next one. */
async function waitingReader(
  { group }: Scene,
  signal?: AbortSignal,
): Promise<FeedReader<number>> {
  const reader = new FeedReader(group.watch({ signal }));
  await group.propose("a");
  await until(() => reader.items.length === 1);
  return reader;
}

describe("watch() of a group in a worker", () => {
  it("starts at the time of the call, and resumes from a cursor", () =>
    withWorker(async ({ group }) => {
      await group.propose("before");
      const feed = group.watch();
      await group.proposeAll(["a bb ccc", "dddd"]);
      const all = new FeedReader(feed);
      await until(() => all.items.length === 4);
      const rest = new FeedReader(group.watch({ after: all.items[0]?.cursor }));
      await until(() => rest.items.length === 3);
      assertEquals(all.events, [1, 2, 3, 4]);
      assertEquals(rest.items, all.items.slice(1));
    }));

  it("sends nothing to an idle reader, and later reports a gap", () =>
    withWorker(async ({ group, machine }) => {
      const slow = group.watch()[Symbol.asyncIterator]();
      await group.propose("a");
      await slow.next();
      const before = machine.callCount;
      for (let i = 0; i < 30; i++) await group.proposeAll(lines("line", 10));
      assertEquals(machine.callCount - before, 300);
      const error = await assertRejects(() => slow.next(), RaftError);
      assertEquals(error.code, "compacted");
    }));

  // A large batch is applied in slices whose size depends on the clock, so only
  // a single entry is certain to be one burst.
  it("gives a waiting reader an entry that is larger than the history", () =>
    withWorkerGroup(new Lengths(), { maxFeedBytes: 100 }, async (scene) => {
      const reader = await waitingReader(scene);
      await scene.group.propose("b".repeat(100_000));
      await until(() => reader.items.length === 2 || reader.state !== "open");
      assertEquals([reader.state, reader.events], ["open", [1, 100_000]]);
    }));

  it("paginates a batch that fills the history", () =>
    withWorker(async (scene) => {
      const reader = await waitingReader(scene);
      await scene.group.proposeAll(Array(100).fill("b".repeat(2_000)));
      await until(() => reader.items.length === 101 || reader.state !== "open");
      assertEquals([reader.state, reader.items.length], ["open", 101]);
    }));

  it("ends on abort or return() even while the worker is blocked", () =>
    withWorker(async (scene) => {
      const { group, machine, thread } = scene;
      const controller = new AbortController();
      const reader = await waitingReader(scene, controller.signal);
      thread.block();
      const iterator = group.watch()[Symbol.asyncIterator]();
      const pending = iterator.next();
      controller.abort();
      await Promise.all([iterator.return?.(), reader.done]);
      assertEquals([reader.state, (await pending).done], ["ended", true]);
      thread.unblock();
      // The worker has no reader left that would get the events.
      const before = machine.callCount;
      await group.propose("b");
      assertEquals(machine.callCount - before, 1);
    }));

  const endings: Record<string, [(scene: Scene) => unknown, string]> = {
    "the member is stopped": [({ group }) => group.stop(), "ended"],
    "the host is stopped": [({ host }) => host[Symbol.asyncDispose](), "ended"],
    "the machine fails": [
      ({ group }) => assertRejects(() => group.propose("throw")),
      "machineFailed",
    ],
    "the thread crashes": [({ thread }) => thread.crash(), "machineFailed"],
  };
  for (const [name, [end, state]] of Object.entries(endings)) {
    it(`is ${state} if ${name}`, () =>
      withWorker(async (scene) => {
        const reader = await waitingReader(scene);
        await end(scene);
        await reader.done;
        assertEquals(reader.state, state);
      }));
  }
});

describe("a read with minIndex of a group in a worker", () => {
  it("can take the index from the status right after a write", () =>
    withWorker(async ({ group }) => {
      for (const line of lines("line", 5)) {
        const { index } = await group.propose(line);
        const { appliedIndex, commitIndex, lastIndex } = group.status();
        assert(Math.min(appliedIndex, commitIndex, lastIndex) >= index);
      }
    }));

  it("waits for the write with that index", () =>
    withWorker(async ({ group }) => {
      const { index } = await group.propose("a");
      const options = { consistency: "stale", minIndex: index + 1 } as const;
      const read = group.read(null, options);
      await group.propose("b");
      assert((await read).includes("b"));
    }));
});
