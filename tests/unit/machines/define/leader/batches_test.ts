/** Calls that share a log entry must behave as if each had its own. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import {
  defineMachine,
  type GroupOf,
  HandlerError,
  Table,
} from "../../../../../mod.ts";
import type { FakeFrame } from "../../../../support/host/fake_network.ts";
import { addressOf, type World } from "../../../../support/host/world.ts";
import { withTrio } from "../../../../support/machines/define/support.ts";

let slowWorld: World | undefined;

const newJournal = defineMachine({
  state: { rows: new Table<number, { value: number; padding: string }>() },
  commands: {
    add: {
      input: z.object({
        value: z.int(),
        bytes: z.int().default(0),
        ms: z.int().default(0),
      }),
      run(state, { bytes, ms, value }, { id }) {
        if (ms > 0) slowWorld?.clock.skip(ms);
        state.rows.set(id, { value, padding: "x".repeat(bytes) });
        if (value < 0) throw new HandlerError("negative");
        return value;
      },
    },
    put: {
      input: z.int(),
      run: ({ rows }, value) => rows.set(value, { value, padding: "" }),
    },
    deleteFrom: {
      input: z.int(),
      run: ({ rows }, from) => rows.deleteRange({ from }),
    },
  },
  queries: {
    values: (state) => [...state.rows.values()].map((it) => it.value),
  },
});

type Member = GroupOf<typeof newJournal>;

function upTo(count: number): number[] {
  return Array.from({ length: count }, (_, at) => at);
}

function addAll(member: Member, count: number, cost = {}): Promise<number[]> {
  return Promise.all(
    upTo(count).map((value) => member.commands.add({ value, ...cost })),
  );
}

/** Returns each call's result, or its error's code and outcome. */
function settle(...calls: Promise<unknown>[]): Promise<unknown[]> {
  return Promise.all(
    calls.map((call) =>
      call.catch((error) =>
        `${error.code ?? error} ${error.outcome ?? ""}`.trim()
      )
    ),
  );
}

for (const role of ["leader", "follower"] as const) {
  describe(`the calls of one turn on the ${role}`, () => {
    it("share entries, and have unique, increasing ids", () =>
      withTrio(newJournal, async ({ world, [role]: member }) => {
        await world.value(member.barrier());
        const before = member.status().appliedIndex;
        assertEquals(await world.value(addAll(member, 250)), upTo(250));
        assertEquals(member.status().appliedIndex, before + 3);
        assertEquals(await world.value(member.queries.values()), upTo(250));
      }));

    it("keep a range delete whose first row is written again", () =>
      withTrio(newJournal, async ({ world, [role]: member }) => {
        const { deleteFrom, put } = member.commands;
        await world.value(Promise.all([put(1), put(2), deleteFrom(1), put(1)]));
        assertEquals(await world.value(member.queries.values()), [1]);
      }));

    it("fail separately", () =>
      withTrio(newJournal, async ({ world, [role]: member }) => {
        const { add } = member.commands;
        const aborter = new AbortController();
        const results = settle(
          add({ value: 0.5 }),
          add({ value: 1 }, { timeoutMs: 5_000 }),
          add({ value: -1 }),
          add({ value: 2, bytes: 5_000 }),
          add({ value: 3 }, { signal: aborter.signal }),
          add({ value: 4 }),
        );
        aborter.abort("aborted");
        assertEquals(await world.value(results), [
          "invalidCommand notAppended",
          1,
          "negative",
          "tooLarge notAppended",
          "aborted",
          4,
        ]);
        assertEquals(await world.value(member.queries.values()), [1, 4]);
      }, { limits: { maxEntryBytes: 4_096 } }));

    for (
      const [limit, cost] of [
        ["time", { ms: 3 }],
        ["size", {
          bytes: 900,
        }],
      ] as const
    ) {
      it(`keep their order when batches are cut for ${limit}`, () =>
        withTrio(newJournal, async ({ trio, world, [role]: member }) => {
          slowWorld = world;
          assertEquals(await world.value(addAll(member, 250, cost)), upTo(250));
          assertEquals(await world.value(member.queries.values()), upTo(250));
          await trio.assertEqualStates();
        }, { limits: { maxEntryBytes: 8_192 } }));
    }

    it("commit before stop() returns, even if their batch is cut", () =>
      withTrio(newJournal, async ({ world, [role]: member }) => {
        await world.value(member.barrier());
        const added = addAll(member, 20, { bytes: 20_000 });
        const [values] = await world.value(Promise.all([added, member.stop()]));
        assertEquals(values, upTo(20));
      }));

    it("count toward maxPendingCount one by one", () =>
      withTrio(newJournal, async ({ world, [role]: member }) => {
        const calls = upTo(4).map((value) => member.commands.add({ value }));
        assertEquals(member.pendingCount, 3);
        assertEquals(await world.value(settle(...calls)), [
          0,
          1,
          2,
          "overloaded notAppended",
        ]);
        assertEquals(await world.value(addAll(member, 3)), upTo(3));
      }, { limits: { maxPendingCount: 3 } }));
  });
}

describe("batches", () => {
  it("do not evict the results of other sessions", () =>
    withTrio(newJournal, async ({ leader, world }) => {
      const call = { name: "add", input: { value: 7 } } as const;
      const add = () =>
        leader.session("billing").propose(call, { sequence: 1 });
      await world.value(add());
      for (const _ of upTo(200)) await world.value(addAll(leader, 2));
      assertEquals((await world.value(add())).result, { value: 7 });
    }, { sessions: { maxResultBytes: 3_000 } }));

  it("announce the session limits even if they fill maxPendingCount", () =>
    withTrio(newJournal, async ({ leader, world }) => {
      const before = leader.status().lastIndex;
      await world.value(addAll(leader, 2));
      assertEquals(leader.status().lastIndex, before + 2);
    }, { limits: { maxPendingCount: 2 }, sessions: { maxClients: 5 } }));

  it("cannot be forged with propose()", () =>
    withTrio(newJournal, async ({ leader, world }) => {
      const input = [1, 0, false, Uint8Array.of(0x9f)];
      const forged = leader.propose({ name: "$batch", input } as never);
      assertEquals(await world.value(settle(forged)), [
        "invalidCommand notAppended",
      ]);
    }));

  it("return a full window of results after a snapshot has replaced them", () =>
    withTrio(newJournal, async ({ follower, leader, world }) => {
      world.network.drop = ({ to }) => to === addressOf(follower.id);
      const calls = [];
      for (const value of upTo(80)) {
        calls.push(follower.commands.add({ value }));
        await world.advance(1);
      }
      await world.value(leader.snapshot());
      await world.advance(100);
      world.network.drop = () => false;
      assertEquals(await world.value(Promise.all(calls)), upTo(80));
      assert(follower.status().snapshotIndex > 64);
      assertEquals(await world.value(follower.queries.values()), upTo(80));
    }, { snapshots: { trailing: 0 } }));
});

describe("calls that wait behind a batch", () => {
  it("do not overtake those that a cut has returned", () =>
    withTrio(newJournal, async ({ leader, world }) => {
      // More batches than the window holds.
      await world.value(addAll(leader, 400, { bytes: 3_000 }));
      assertEquals(await world.value(leader.queries.values()), upTo(400));
    }, { sessions: { maxResultsPerClient: 2 } }));

  it("keep their order if the leader answers a later batch first", () =>
    withTrio(newJournal, async ({ follower, leader, world }) => {
      await world.value(follower.barrier());
      // The first batch is lost, so the leader rejects the second as out of order.
      // When the first is retried, only some of its calls fit in one entry. The
      // remaining calls must still run before those of the second batch.
      world.network.drop = ({ to }) => to === addressOf(leader.id);
      const first = addAll(follower, 20, { bytes: 900 });
      await world.advance(1);
      world.network.drop = () => false;
      const second = follower.commands.add({ value: 20 });
      await world.value(Promise.all([first, second]));
      assertEquals(await world.value(follower.queries.values()), upTo(21));
    }, { limits: { maxEntryBytes: 8_192 } }));

  it("are not followed by the late copy of an aborted call (H147)", () =>
    withTrio(newJournal, async ({ follower, leader, world }) => {
      const { add } = follower.commands;
      await world.value(follower.barrier());
      const delayed: FakeFrame[] = [];
      world.network.drop = (frame) =>
        frame.to === addressOf(leader.id) && delayed.push(frame) > 0;
      const aborter = new AbortController();
      const first = settle(add({ value: 1 }, { signal: aborter.signal }));
      await world.advance(1);
      aborter.abort("aborted");
      assertEquals(await world.value(first), ["aborted"]);
      world.network.drop = () => false;
      await world.value(add({ value: 2 }));
      const { lastIndex } = leader.status();
      for (const { envelopes, from, to } of delayed) {
        world.network.inject(from, to, envelopes);
      }
      await world.advance(1);
      assertEquals(leader.status().lastIndex, lastIndex + 1);
      assertEquals(await world.value(leader.queries.values()), [2]);
    }));
});

describe("the calls of one turn during a failover", () => {
  it("leave their unsent batch when they expire", () =>
    withTrio(newJournal, async ({ follower, leader, trio, world }) => {
      const { add } = leader.commands;
      await world.value(add({ value: 0 }));
      await trio.crash(follower.id);
      const transfer = settle(leader.transferLeadership(follower.id));
      await world.settle();
      const results = settle(
        add({ value: 1 }, { timeoutMs: 50 }),
        add({ value: 2 }),
      );
      assertEquals(await world.value(results), ["timeout notAppended", 2]);
      await world.value(transfer);
      assertEquals(await world.value(leader.queries.values()), [0, 2]);
    }));

  it("run once and in order", () =>
    withTrio(newJournal, async ({ follower, leader, trio, world }) => {
      const added = addAll(follower, 250);
      await trio.crash(leader.id);
      await world.value(added);
      assertEquals(await world.value(follower.queries.values()), upTo(250));
    }));

  it("expire separately, and then never run", () =>
    withTrio(newJournal, async ({ follower, trio, world }) => {
      const others = [1, 2, 3].filter((id) => id !== follower.id);
      for (const id of others) await trio.crash(id);
      await world.until("no leader", () => follower.status().leader === null);
      const { add } = follower.commands;
      const hasty = settle(add({ value: 1 }, { timeoutMs: 200 }));
      const longCall = add({ value: 2 }, { timeoutMs: 60_000 });
      assertEquals(await world.value(hasty), ["noLeader notAppended"]);
      assert(follower.pendingCount > 0);
      for (const id of others) await trio.restart(id, newJournal);
      await world.value(longCall);
      assertEquals(await world.value(follower.queries.values()), [2]);
    }));
});
