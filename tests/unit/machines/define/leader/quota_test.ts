import { describe, it } from "node:test";
import {
  assert,
  assertAlmostEquals,
  assertEquals,
  assertThrows,
} from "@std/assert";
import * as z from "zod";
import { newQueue } from "../../../../../examples/job_queue/machine.ts";
import { defineMachine, Table } from "../../../../../mod.ts";
import { encodeCbor } from "../../../../../src/codec/cbor.ts";
import { isRaftError } from "../../../../../src/contracts/errors.ts";
import { REPAIR } from "../../../../../src/machines/define/calls.ts";
import { computeEtag } from "../../../../../src/machines/define/releases/repair.ts";
import { recountBytes } from "../../../../support/machines/define/recount.ts";
import {
  accepting,
  assertCode,
  hooksOf,
  Leader,
  toStream,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";
import { Random } from "../../../../support/random.ts";
import { readAll } from "../../../../support/rsm/support.ts";

type Step =
  | readonly ["set", key: number, length: number]
  | readonly ["read", key: number]
  | readonly ["delete", key: number]
  | readonly ["clear", from: number, to: number]
  | readonly ["title", length: number]
  | readonly ["count"];

/** @param padding Version 2 adds this many bytes to each row, or removes them. */
function release(padding?: number) {
  const resize = (text: string) =>
    text.padEnd(text.length + (padding ?? 0)).slice(
      0,
      text.length + (padding ?? 0),
    );
  return defineMachine({
    state: { rows: new Table<number, string>(), title: "" },
    event: z.string(),
    ...padding !== undefined &&
      { version: 2, migrations: { 2: { rows: resize } } },
    commands: {
      edit: {
        input: accepting<readonly Step[]>(),
        run(state, steps, ctx) {
          for (const step of steps) {
            if (step[0] === "set") state.rows.set(step[1], "x".repeat(step[2]));
            else if (step[0] === "read") state.rows.get(step[1]);
            else if (step[0] === "delete") state.rows.delete(step[1]);
            else if (step[0] === "title") state.title = "x".repeat(step[1]);
            else if (step[0] === "count") ctx.emit(`${state.rows.size}`);
            else state.rows.deleteRange({ from: step[1], to: step[2] });
          }
          ctx.emit("edited");
        },
      },
      later: {
        input: accepting<readonly Step[]>(),
        run: (_, steps, ctx) => ctx.after(1_000, "edit", steps),
      },
      repeat: {
        input: z.boolean(),
        run({ rows }, appends, ctx) {
          if (appends) rows.set(1_000 + rows.size, "");
          ctx.emit("repeated");
          ctx.after(1_000, "repeat", appends);
        },
      },
    },
    queries: {
      keys: ({ rows }) => [...rows.keys()],
      size: ({ rows }) => rows.size,
      length: { input: z.int(), run: ({ rows }, key) => rows.get(key)?.length },
    },
  });
}

const ROW_COUNT = 100;
const FILL = Array.from(
  { length: ROW_COUNT },
  (_, key): Step => ["set", key, 100],
);

function bytesOf({ machine }: Leader): number {
  return hooksOf(machine).stateBytes();
}

function setQuota({ machine }: Leader, bytes: number): void {
  hooksOf(machine).limitState((scale) => scale * bytes, () => bytes);
}

/** Returns a leader that stays full until half of its rows are deleted. */
function fullLeader(): Leader {
  const leader = new Leader(release());
  leader.call("edit", FILL);
  setQuota(leader, bytesOf(leader) / 2);
  return leader;
}

function drawStep(random: Random): Step {
  const key = random.below(12);
  // The second length is around the limit of inline values.
  const length = random.chance(0.7) ? random.below(40) : 505 + random.below(10);
  const kind = random.below(10);
  if (kind < 6) return ["set", key, length];
  if (kind === 6) return ["delete", key];
  if (kind === 7) return ["clear", key, key + random.below(4)];
  return kind === 8 ? ["title", length] : ["count"];
}

function isAccepted(leader: Leader, steps: readonly Step[]): boolean {
  try {
    leader.execute({ name: "edit", input: steps });
    return true;
  } catch (error) {
    if (isRaftError(error, "storeFull")) return false;
    throw error;
  }
}

describe("the quota of a defined machine", () => {
  it("refuses inserts at the quota and updates in the reserve, however many are in flight", async () => {
    const quota = 2_500;
    const seen = new Set<string>();
    for (let seed = 1; seed <= 5; seed++) {
      const random = new Random(seed);
      const leader = new Leader(release());
      leader.call("edit", []);
      setQuota(leader, quota);
      /** Has no quota, and gets each command first. */
      const model = new Leader(release());
      model.call("edit", []);
      for (let round = 0; round < 150; round++) {
        const steps = Array.from(
          { length: 1 + random.below(4) },
          () => drawStep(random),
        );
        const before = recountBytes(model.machine);
        const keys = model.ask("keys") as number[];
        const undo = await readAll(model.machine.snapshot());
        model.call("edit", steps);
        const growth = recountBytes(model.machine) - before;
        const grows = growth > 0;
        const inserts = Number(model.ask("size")) > keys.length;
        const limit = inserts ? 1 : 1.1;
        const fits = before < limit * quota || !grows;
        seen.add(`${before < quota} ${grows} ${fits}`);
        assertEquals(isAccepted(leader, steps), fits, `seed ${seed}`);
        if (!fits) {
          await model.machine.restore(toStream(undo));
          model.failOver();
        }
        leader.apply(random.below(20));
        assertEquals(bytesOf(leader), recountBytes(leader.machine));
      }
      await leader.restart(release());
      assertEquals(leader.machine.checksum(), model.machine.checksum());
      assertEquals(bytesOf(leader), recountBytes(model.machine));
    }
    assertEquals(seen.size, 5);
  });

  it("does not let overlapping deletes pay twice", () => {
    const steps: Step[] = [
      ["clear", 0, 2],
      ["set", 0, 0],
      ["clear", 0, 2],
      ["set", 0, 300],
    ];
    assert(!isAccepted(fullLeader(), steps));
  });

  it("runs a delete with an idempotency key, and forgets the key of a refused call", () => {
    const leader = fullLeader();
    const keyed = (idempotencyKey: string, ...input: Step[]) => {
      leader.execute({ name: "edit", input, idempotencyKey });
      leader.apply();
    };
    const before = bytesOf(leader);
    keyed("delete", ["delete", 0]);
    assert(bytesOf(leader) > before, "the key is larger than the row");
    const insert = () => keyed("insert", ["set", 0, 1]);
    assertCode(assertThrows(insert), "storeFull", "edit", "maxStateBytes");
    leader.call("edit", [["clear", 0, ROW_COUNT]]);
    insert();
    assertEquals(leader.ask("size"), 1);
  });

  it("refuses new timers, and postpones those that grow the state until there is room", () =>
    withWallClock((clock) => {
      const leader = new Leader(release());
      leader.call("edit", FILL);
      leader.call("later", [["set", -1, 400]]);
      leader.call("later", [["delete", 0]]);
      setQuota(leader, bytesOf(leader) / 2);
      assertCode(assertThrows(() => leader.call("later", [])), "storeFull");
      clock.now += 1_000;
      leader.runAllDue();
      assertEquals(leader.ask("size"), ROW_COUNT - 1);
      assertEquals(leader.problems.length, 1);
      const problem = present(leader.problems[0]);
      assertMentions(
        problem,
        "timerFailed",
        "cannot run because the state is full",
        "maxStateBytes",
      );
      assert(!problem.includes("cancel"), problem);
      leader.call("edit", [["clear", 0, ROW_COUNT]]);
      clock.now += 1_000;
      leader.runAllDue();
      assertEquals([leader.ask("length", -1), leader.problems], [400, []]);
    }));

  for (const appends of [false, true]) {
    const verb = appends ? "stops" : "keeps running";
    it(`${verb} a periodic timer that ${appends ? "adds a" : "adds no"} row`, () =>
      withWallClock((clock) => {
        const leader = new Leader(release());
        leader.call("edit", FILL);
        leader.call("repeat", appends);
        setQuota(leader, bytesOf(leader) / 2);
        leader.events.length = 0;
        // The ids of the timers get longer meanwhile.
        for (let round = 0; round < 120; round++) {
          clock.now += 60_000;
          leader.runAllDue();
        }
        assertEquals(leader.events.length, appends ? 0 : 120);
      }));
  }

  it("drains the example's job queue, also if its workers use idempotency keys", () => {
    for (const isKeyed of [false, true]) {
      const leader = new Leader(newQueue);
      setQuota(leader, 1_000_000);
      let count = 0;
      const full = assertThrows(() => {
        for (;; count++) leader.call("add", { body: "x".repeat(7_000) });
      });
      assertCode(full, "storeFull");
      for (let done = 0; done < count;) {
        // These keys alone take more room than updates may.
        for (let at = 0; at < 25; at++) {
          const idempotencyKey = isKeyed && done === 0 ? `${at}` : undefined;
          leader.execute({ name: "claim", input: {}, idempotencyKey });
        }
        for (const { value } of leader.apply().filter((it) => it.value)) {
          leader.call("ack", value);
          done++;
        }
      }
      assertEquals(leader.ask("stats"), {
        ready: 0,
        claimed: 0,
        dead: 0,
        done: count,
      });
    }
  });

  it("drains a queue that counts its jobs in a row, and hands out five at a time", () => {
    const leader = new Leader(defineMachine({
      state: {
        jobs: new Table<number, { body: string; timer?: string }>(),
        counts: new Table<string, number>(),
      },
      commands: {
        add: {
          run({ counts, jobs }, _input, { id }) {
            jobs.set(id, { body: "x".repeat(500) });
            counts.set("added", (counts.get("added") ?? 0) + 1);
          },
        },
        claim: {
          run: ({ jobs }, _input, ctx) =>
            [...jobs.entries({ limit: 5 })].map(([id, job]) => {
              job.timer = ctx.after(30_000, "expire", id);
              return id;
            }),
        },
        expire: {
          input: z.int(),
          run: ({ jobs }, id) => delete jobs.get(id)?.timer,
        },
        ack: {
          input: z.int(),
          run({ jobs }, id, ctx) {
            ctx.cancel(present(jobs.get(id)?.timer));
            jobs.delete(id);
          },
        },
      },
      queries: { size: ({ jobs }) => jobs.size },
    }));
    setQuota(leader, 200_000);
    const full = assertThrows(() => {
      for (;;) leader.call("add");
    });
    assertCode(full, "storeFull");
    const peak = bytesOf(leader);
    while (leader.ask("size") !== 0) {
      for (const id of leader.call("claim") as number[]) leader.call("ack", id);
    }
    assertAlmostEquals(peak, 200_000, 1_000);
  });

  it("keeps room for timers that updates cannot take, and bounds both", () =>
    withWallClock((clock) => {
      const leader = new Leader(release());
      leader.call("edit", FILL);
      leader.call("repeat", true);
      const quota = bytesOf(leader);
      setQuota(leader, quota);
      for (let key = 0; isAccepted(leader, [["set", key, 150]]);) key++;
      leader.apply();
      assertAlmostEquals(bytesOf(leader) / quota, 1.1, 0.01);
      for (let round = 0; round < 100; round++) {
        clock.now += 60_000;
        leader.runAllDue();
      }
      assertAlmostEquals(bytesOf(leader) / quota, 1.25, 0.01);
    }));

  it("holds if it is full of timers, and all of them fail", () =>
    withWallClock((clock) => {
      const leader = new Leader(defineMachine({
        state: {},
        commands: {
          start: { run: (_state, _input, ctx) => ctx.after(1, "fail") },
          fail: { run: () => assert(false, "錯".repeat(500)) },
        },
      }));
      setQuota(leader, 50_000);
      assertThrows(() => {
        for (;;) leader.call("start");
      });
      clock.now++;
      leader.runAllDue();
      assertMentions(leader.problems.join(), "timerFailed");
      assertAlmostEquals(bytesOf(leader) / 50_000, 1, 0.1);
    }));

  it("lets an operator enlarge a row", () => {
    const leader = fullLeader();
    const value = "x".repeat(100);
    const etag = computeEtag({ revision: 1, value: encodeCbor(value) });
    const row = { table: "rows", key: 0, etag, value: value + value };
    leader.call(REPAIR, { action: "set", ...row });
    assertEquals(leader.ask("length", 0), 200);
  });

  it("pauses a migration that grows the rows, and finishes one that shrinks them", async () => {
    for (const padding of [100, -10]) {
      const leader = fullLeader();
      await leader.restart(release(padding));
      setQuota(leader, bytesOf(leader) / 2);
      leader.call("edit", [["delete", 0]]);
      const { versions } = hooksOf(leader.machine);
      if (padding > 0) {
        assertCode(assertThrows(() => leader.runDue()), "storeFull");
        assertEquals([leader.runDue(), versions().oldest], [0, 1]);
        assertEquals([leader.ask("length", 1), leader.problems], [200, []]);
        const bytes = bytesOf(leader);
        leader.call("edit", [["read", 1]]);
        assertEquals(bytesOf(leader), bytes);
        leader.call("edit", [["clear", 2, ROW_COUNT]]);
      }
      leader.runAllDue();
      assertEquals(versions().oldest, 2);
      assertEquals(bytesOf(leader), recountBytes(leader.machine));
    }
  });

  it("warns, refuses calls within a batch, and lets each member report its state", () =>
    withTrio(release(), async ({ follower, leader, trio, world }) => {
      const codes = () => follower.problems().map(({ code }) => code);
      const set = (key: number) => follower.commands.edit([["set", key, 400]]);
      for (let key = 0; codes().length === 0; key++) {
        await world.value(set(key));
      }
      assertEquals(codes(), ["stateNearQuota"]);
      assert(Number(follower.status().stateBytes) < 9_000);
      const outcomes = await world.value(Promise.allSettled([
        ...Array.from({ length: 20 }, (_, key) => set(100 + key)),
        follower.commands.edit([["set", 0, 399]]),
      ]));
      assertEquals(outcomes.pop()?.status, "fulfilled");
      const last = outcomes.pop();
      assert(last?.status === "rejected");
      assertCode(last.reason, "storeFull");
      assertEquals(last.reason.outcome, "notAppended");
      assertEquals(codes(), ["storeFull"]);
      const { maxStateBytes, stateBytes } = leader.status();
      assertEquals(maxStateBytes, 10_000);
      assert(Number(stateBytes) < 10_500, `${stateBytes}`);
      const session = follower.session();
      const edit = (...input: Step[]) =>
        session.propose({ name: "edit", input });
      assertCode(await world.error(edit(["set", -1, 0])), "storeFull");
      await world.value(edit(["clear", 0, 200]));
      assertEquals(codes(), []);
      await world.value(set(0));
      await trio.assertEqualStates();
    }, { limits: { maxStateBytes: 10_000 } }));
});
