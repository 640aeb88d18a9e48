import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertRejects,
} from "@std/assert";
import * as z from "zod";
import { defineMachine, HandlerError, Table } from "../../../../mod.ts";
import { FeedReader } from "../../../support/host/feeds.ts";
import {
  addressOf,
  NOTHING_TRAILS,
  watch,
} from "../../../support/host/world.ts";
import { STRIDE } from "../../../support/effort.ts";
import { present } from "../../../support/present.ts";
import {
  accepting,
  assertCode,
  withTrio,
} from "../../../support/machines/define/support.ts";

const newLedger = defineMachine({
  state: { entries: new Table<number, number>(), count: 0 },
  event: z.string(),
  commands: {
    book: {
      input: z.int(),
      run(state, id) {
        state.entries.set(id, Math.random());
        state.count++;
        return state.entries.get(id);
      },
    },
    refuse: {
      run(state) {
        state.count++;
        throw new HandlerError("refused", `Ticket ${Math.random()}`);
      },
    },
    claim: {
      input: z.int(),
      run(_, visibleInMs, ctx) {
        ctx.emit("claimed");
        ctx.after(visibleInMs, "expire");
      },
    },
    expire: {
      run(state, _, ctx) {
        state.count++;
        ctx.emit("expired");
      },
    },
  },
  queries: {
    count: (state) => state.count,
    entries: (state) => [...state.entries],
    page: {
      input: z.int(),
      run: (state, after) => [...state.entries.entries({ after, limit: 1e3 })],
    },
  },
});

describe("member.commands", () => {
  it("applies a call once if its leader crashes after it has replicated the effect", () =>
    withTrio(newLedger, async ({ follower, leader, trio, world }) => {
      const address = addressOf(leader.id);
      let isCut = false;
      const { lastIndex } = leader.status();
      const call = watch(follower.commands.book(1));
      world.network.drop = ({ to }) =>
        to === address && (isCut ||= leader.status().lastIndex > lastIndex);
      await world.settle();
      assertEquals(follower.status().lastIndex, lastIndex + 1);
      assertEquals(call().type, "pending");
      await trio.crash(leader.id);
      const result = await world.value(call);
      assertEquals(await world.value(follower.queries.entries()), [[
        1,
        result,
      ]]);
      assertEquals(await world.value(follower.queries.count()), 1);
    }));

  it("applies a call once if a partitioned leader has executed it first", () =>
    withTrio(newLedger, async ({ follower, leader, trio, world }) => {
      world.network.isolate(addressOf(leader.id));
      const call = watch(leader.commands.book(1, { timeoutMs: 60_000 }));
      await world.value(follower.commands.book(2));
      world.network.heal();
      const result = await world.value(call);
      const [first] = await world.value(follower.queries.entries());
      assertEquals(first, [1, result]);
      assertEquals(await world.value(follower.queries.count()), 2);
      await trio.assertEqualStates();
    }));

  it("returns the original result or error for a retry with a key, even after a failover", () =>
    withTrio(newLedger, async ({ follower, leader, trio, world }) => {
      const outcomesOn = async (member: typeof leader) => {
        const { book, refuse } = member.commands;
        const result = await world.value(book(1, { idempotencyKey: "a" }));
        const error = await world.error(
          refuse(undefined, { idempotencyKey: "b" }),
        );
        assertInstanceOf(error, HandlerError);
        const reuse = await world.error(book(2, { idempotencyKey: "a" }));
        assertCode(reuse, "keyReused");
        return [result, error.code, error.message];
      };
      const first = await outcomesOn(leader);
      await trio.crash(leader.id);
      assertEquals(await outcomesOn(follower), first);
      assertEquals(await world.value(follower.queries.count()), 1);
    }));

  it("honours per-call options", () =>
    withTrio(newLedger, async ({ follower, world }) => {
      const { commands: { book }, queries: { count } } = follower;
      assertCode(await world.error(book(1, { forward: false })), "notLeader");
      const signal = AbortSignal.abort("enough");
      assertEquals(await world.error(book(1, { signal })), "enough");
      world.network.isolate(addressOf(follower.id));
      const calls = [
        book(1, { timeoutMs: 20 }),
        count(undefined, { timeoutMs: 20 }),
      ]
        .map((call) => watch(call));
      await world.advance(100);
      assertEquals(calls.map((call) => call().type), ["rejected", "rejected"]);
      const stale = count(undefined, { consistency: "stale" });
      assertEquals(await world.value(stale), 0);
    }));

  it("rejects invalid options before proposing", () =>
    withTrio(newLedger, async ({ leader, world }) => {
      const mistakes: [options: unknown, fact: string][] = [
        [{ sequence: 1 }, "sequence"],
        [{ timeout: 5 }, "timeoutMs"],
        [{ consistency: "stale" }, "consistency"],
        [0, "options"],
      ];
      for (const [options, fact] of mistakes) {
        const call = () => leader.commands.book(1, options as object);
        await assertRejects(call, TypeError, fact);
      }
      assertEquals(await world.value(leader.queries.count()), 0);
    }));

  it("sheds excess calls with overloaded, and stores only the successful ones", () => {
    const isFull = STRIDE === 1;
    return withTrio(newLedger, async ({ follower, leader, trio, world }) => {
      const booked: [number, number | undefined][] = [];
      const calls = Array.from(
        { length: isFull ? 70_000 : 3_000 },
        (_, id) =>
          leader.commands.book(id, { timeoutMs: 600_000 }).then(
            (result) => void (booked[id] = [id, result]),
            (error) => assertCode(error, "overloaded"),
          ),
      );
      await world.value(Promise.all(calls));
      const expected = booked.filter(Boolean);
      assert(expected.length > 0 && expected.length < calls.length);
      // All entries together would exceed the limit of one answer.
      const entries: [number, number][] = [];
      for (;;) {
        const after = entries.at(-1)?.[0] ?? -1;
        const page = await world.value(follower.queries.page(after));
        if (page.length === 0) break;
        entries.push(...page);
      }
      assertEquals(entries.join(" "), expected.join(" "));
      assertEquals(await world.value(follower.queries.count()), entries.length);
      await trio.assertEqualStates();
    }, isFull ? {} : { limits: { maxPendingCount: 2_000 } });
  });
});

describe("the values of a defined machine", () => {
  const newBox = () => ({
    date: new Date(0),
    bytes: Uint8Array.of(1, 2),
    map: new Map([["a", { n: 1 }], ["b", { n: 2 }]]),
    set: new Set([{ n: 1 }, { n: 2 }]),
  });
  type Box = ReturnType<typeof newBox>;
  const change = (box: Box): Box => {
    box.date.setTime(1_700_000_000_123);
    box.bytes.reverse();
    present(box.map.get("b")).n++;
    box.map.delete("a");
    box.map.set("a", { n: 4 });
    box.set.delete(present([...box.set][0]));
    return box;
  };
  /** Keeps the order of a `Map` in a comparison. */
  const listed = (box?: Box) => ({ ...box, map: [...box?.map ?? []] });
  const newBoxes = defineMachine({
    state: { field: newBox(), rows: new Table<number, Box>() },
    commands: {
      put: {
        input: accepting<Box>(),
        run: ({ rows }, box) => rows.set(1, box),
      },
      change: {
        run: ({ field, rows }) => [field, present(rows.get(1))].map(change),
      },
      keep: { input: accepting<Box>(), run: (_, box) => change(box) },
      spoil: { run: ({ field }) => void Object.assign(field, { date: /x/ }) },
    },
    queries: { all: ({ field, rows }) => [field, rows.get(1)] },
  });

  it("replicate in-place changes to a Date, a byte array, a Map and a Set", () =>
    withTrio(newBoxes, async ({ follower, trio, world }) => {
      await world.value(follower.commands.put(newBox()));
      const result = await world.value(follower.commands.change());
      const expected = [newBox(), newBox()].map(change).map(listed);
      assertEquals(result.map(listed), expected);
      for (const { queries } of trio.members) {
        assertEquals((await world.value(queries.all())).map(listed), expected);
      }
    }));

  it("fail only their own call if they are class instances", () =>
    withTrio(newBoxes, async ({ follower, trio, world }) => {
      const spoiled = watch(follower.commands.spoil());
      await world.value(follower.commands.put(newBox()));
      assertCode(await world.error(spoiled), "TypeError", "state.field");
      const input = Object.assign(newBox(), { date: /x/ });
      const refused = await world.error(follower.commands.put(input));
      assertCode(refused, "invalidCommand", "RegExp");
      const all = await world.value(follower.queries.all());
      assertEquals(all, [newBox(), newBox()]);
      await trio.assertEqualStates();
    }));

  it("are not shared between a caller and a handler", () =>
    withTrio(newBoxes, async ({ leader, world }) => {
      const [kept, put] = [newBox(), newBox()];
      await world.value(leader.commands.keep(kept));
      assertEquals(kept, newBox());
      const call = leader.commands.put(put);
      change(put);
      await world.value(call);
      change(present((await world.value(leader.queries.all()))[1]));
      const all = await world.value(leader.queries.all());
      assertEquals(all, [newBox(), newBox()]);
    }));

  it("are intact when a request is re-executed after its handler mutated it", () =>
    withTrio(newBoxes, async ({ follower, leader, world }) => {
      const input = newBox();
      world.network.isolate(addressOf(leader.id));
      const call = watch(leader.commands.keep(input, { timeoutMs: 60_000 }));
      await world.value(follower.commands.put(newBox()));
      world.network.heal();
      assertEquals(listed(await world.value(call)), listed(change(input)));
    }));
});

describe("a timer in a group", () => {
  it("fires once after a change of leader, and all members see the same events", () =>
    withTrio(newLedger, async ({ follower, leader, trio, world }) => {
      const readers = trio.members.map((one) => new FeedReader(one.watch()));
      await world.value(follower.commands.claim(100));
      // The old leader fires the timer too, but cannot commit that.
      world.network.isolate(addressOf(leader.id));
      await world.advance(5_000);
      world.network.heal();
      await world.advance(5_000);
      for (const { events, items } of readers) {
        assertEquals(events, ["claimed", "expired"]);
        assertEquals(items, readers[0]?.items);
      }
      assertEquals(await world.value(leader.queries.count()), 1);
    }));

  for (const source of ["the log", "a snapshot"]) {
    it(`fires once after all members have restarted from ${source}`, () =>
      withTrio(newLedger, async ({ leader, trio, world }) => {
        const countAfterRestart = async () => {
          await world.advance(200);
          for (const member of trio.members) {
            if (source === "a snapshot") await world.value(member.snapshot());
            await world.value(member.stop());
          }
          for (const id of [1, 2, 3]) await trio.restart(id, newLedger);
          await world.advance(6_000);
          return world.value((await trio.roles()).follower.queries.count());
        };
        await world.value(leader.commands.claim(10_000));
        assertEquals(await countAfterRestart(), 0);
        assertEquals(await countAfterRestart(), 1);
        assertEquals(await countAfterRestart(), 1);
      }, NOTHING_TRAILS));
  }
});

describe("a group with two releases", () => {
  const release = <Commands>(label: string, commands: Commands) => ({
    state: { count: 0 },
    commands,
    queries: { label: () => label },
  });
  const add = { run: (state: { count: number }) => ++state.count };
  const newOld = defineMachine(release("old", { add }));
  const newNext = defineMachine(release("next", { add, bump: add }));

  it("rejects a new command on an old leader without consuming its key", () =>
    withTrio(newOld, async ({ follower, leader, trio, world }) => {
      const upgraded = await trio.restart(follower.id, newNext);
      const options = { idempotencyKey: "a" };
      const bump = () => upgraded.commands.bump(undefined, options);
      assertCode(await world.error(bump()), "unknownCommand", "bump");
      await world.value(leader.transferLeadership(upgraded.id));
      assertEquals(await world.value(bump()), 1);
      assertEquals(await world.value(leader.commands.add()), 2);
      await trio.assertEqualStates();
    }));

  it("answers each query with the queried member's own code", () =>
    withTrio(newOld, async ({ follower, leader, trio, world }) => {
      const upgraded = await trio.restart(follower.id, newNext);
      assertEquals(await world.value(upgraded.queries.label()), "next");
      assertEquals(await world.value(leader.queries.label()), "old");
    }));
});
