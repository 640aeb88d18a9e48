import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  microtasks,
  type PromiseState,
  type TestGroup,
  type TestMachine,
  TICK_MS,
  watch,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

const LEVELS = ["linearizable", "lease", "stale"] as const;

/** Starts a leader whose machine never finishes a query. */
async function stuck(
  world: World,
  options: Parameters<World["member"]>[2] = {},
): Promise<TestGroup> {
  const journal = new Journal();
  const machine: TestMachine = {
    command: journal.command,
    apply: (entries) => journal.apply(entries),
    query: () => new Promise(() => {}),
    snapshot: () => journal.snapshot(),
    restore: (chunks) => journal.restore(chunks),
  };
  const member = await world.member(1, machine, options);
  return await world.leader([member]);
}

function rejectionCode(state: PromiseState<unknown>): string {
  assert(state.type === "rejected", state.type);
  assert(isRaftError(state.error));
  return state.error.code;
}

describe("a read with a slow query (H124)", () => {
  for (const consistency of LEVELS) {
    it(`rejects at its deadline: ${consistency}`, () =>
      withWorld(1, async (world) => {
        const member = await stuck(world);
        const state = watch(member.read(null, { consistency, timeoutMs: 500 }));
        await world.settle();
        assertEquals([state().type, member.pendingCount], ["pending", 1]);
        await world.advance(1_000);
        assertEquals(
          [rejectionCode(state()), member.pendingCount],
          ["timeout", 0],
        );
      }));

    it(`rejects at its deadline in a quiesced group: ${consistency}`, () =>
      withWorld(1, async (world) => {
        const member = await stuck(world, { tuning: { quiesceTicks: 20 } });
        await world.advance(100 * TICK_MS);
        assertEquals(world.clock.timerCount, 0);
        const state = watch(member.read(null, { consistency, timeoutMs: 500 }));
        await world.advance(1_000);
        assertEquals(
          [rejectionCode(state()), member.pendingCount],
          ["timeout", 0],
        );
        await world.advance(100 * TICK_MS);
        assertEquals(world.clock.timerCount, 0);
      }));

    it(`rejects when its signal aborts: ${consistency}`, () =>
      withWorld(1, async (world) => {
        const member = await stuck(world);
        const { abort, signal } = abortable();
        const state = watch(member.read(null, { consistency, signal }));
        await world.settle();
        abort();
        await world.settle();
        assertEquals(state(), { type: "rejected", error: "enough" });
        assertEquals(member.pendingCount, 0);
      }));

    it(`rejects when the member stops: ${consistency}`, () =>
      withWorld(1, async (world) => {
        const member = await stuck(world);
        const state = watch(member.read(null, { consistency }));
        await world.settle();
        await world.value(member.stop());
        await world.settle();
        assertEquals(
          [rejectionCode(state()), member.pendingCount],
          ["stopped", 0],
        );
      }));
  }
});

describe("many slow queries", () => {
  it("are all answered without starving other groups (H110)", () =>
    withWorld(1, async (world) => {
      const asked: number[] = [];
      const members: TestGroup[] = [];
      for (const group of [1, 2]) {
        const query = () => {
          asked.push(group);
          world.clock.skip(1);
          return [];
        };
        const machine = Object.assign(new Journal(), { query });
        const member = await world.member(1, machine, {
          group,
          tuning: { quiesceTicks: 20 },
        });
        members.push(await world.leader([member]));
      }
      await world.advance(100 * TICK_MS);
      assertEquals(world.clock.timerCount, 0);
      const reads = members.flatMap((member) =>
        Array.from({ length: 50 }, () => watch(member.read(null)))
      );
      while (asked.length === 0) {
        await microtasks();
        world.clock.runScheduled();
      }
      assert(asked.length < 50, `${asked.length} queries in one turn`);
      for (const member of members) {
        reads.push(watch(member.read(null, { consistency: "stale" })));
      }
      await world.settle();
      assert(asked.indexOf(2) < 50, "group 2 waited for all reads of group 1");
      assertEquals(asked.length, 102);
      assert(reads.every((state) => state().type === "resolved"));
    }));
});

describe("a stale read while the machine applies commands", () => {
  it("runs no query after its deadline", () =>
    withWorld(1, async (world) => {
      const journal = new Journal();
      let release = () => {};
      let queries = 0;
      const member = await world.member(1, {
        command: journal.command,
        apply: async (entries) => {
          await new Promise<void>((resolve) => release = resolve);
          return journal.apply(entries);
        },
        query: (query) => {
          queries++;
          return journal.query(query);
        },
        snapshot: () => journal.snapshot(),
        restore: (chunks) => journal.restore(chunks),
      });
      await world.leader([member]);
      const write = watch(member.propose("a"));
      await world.settle();
      const options = { consistency: "stale", timeoutMs: 500 } as const;
      const late = watch(member.read(null, options));
      await world.advance(1_000);
      assertEquals(rejectionCode(late()), "timeout");
      const other = watch(member.read(null, { consistency: "stale" }));
      release();
      await world.settle();
      assertEquals([write().type, other().type], ["resolved", "resolved"]);
      assertEquals(queries, 1);
    }));
});

function abortable(): {
  readonly abort: () => void;
  readonly signal: AbortSignal;
} {
  const controller = new AbortController();
  return {
    abort: () => controller.abort("enough"),
    signal: controller.signal,
  };
}
