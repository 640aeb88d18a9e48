import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import * as z from "zod";
import * as z3 from "zod/v3";
import { defineMachine, Table } from "../../../../../mod.ts";
import { internalsOf } from "../../../../../src/contracts/machine_internals.ts";
import { fingerprint } from "../../../../../src/machines/define/state/fingerprint.ts";
import {
  checkRelease,
  startTestCluster,
} from "../../../../../src/testing/mod.ts";
import {
  assertCode,
  hooksOf,
  Leader,
  limitTime,
  snapshotBytes,
  toStream,
  untyped,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

interface Changes {
  readonly row?: z.ZodType;
  readonly state?: object;
  readonly commands?: object;
  readonly migration?: object;
}

const REMIND = { remind: { input: z.int(), run() {} } };

function release(
  { commands = REMIND, migration, row = z.int(), state = { sold: 0 } }:
    Changes = {},
) {
  return defineMachine({
    state: { ...state, seats: new Table({ key: z.int(), row }) },
    commands: {
      ...commands,
      fill: {
        input: z.int(),
        run({ seats }, count) {
          for (let seat = 0; seat < count; seat++) seats.set(seat, seat);
        },
      },
      put: {
        input: z.tuple([z.int(), z.int()]),
        run: ({ seats }, [seat, row]) => void seats.set(seat, row),
      },
      clear: { run: ({ seats }) => seats.clear() },
      later: { run: (_, __, ctx) => ctx.after(1e6, "remind" as "fill", 1) },
    },
    queries: { size: ({ seats }) => seats.size },
    ...(migration && { version: 2, migrations: { 2: migration } }) as object,
  });
}

function renamed(migration?: object, row: z.ZodType = z.int()) {
  return defineMachine({
    state: { sold: 0, places: new Table({ key: z.int(), row }) },
    commands: REMIND,
    ...(migration && { version: 2, migrations: { 2: migration } }) as object,
  });
}

const NOT_FIVE = z.int().refine((row) => row !== 5);
const strict = release({ row: z.int().min(0) });
const throwing = release({
  migration: { seats: (row: number) => row === 5 ? JSON.parse("{") : row },
});

function filled(count = 10): Leader {
  const leader = new Leader(release());
  leader.call("fill", count);
  leader.call("later");
  return leader;
}

/** Applies the leader's new effects, and runs one slice of the check. */
function follow(follower: Leader, leader: Leader) {
  follower.log.push(...leader.log.slice(follower.log.length));
  follower.apply();
  hooksOf(follower.machine).checkRelease(follower.maxBytes);
  return hooksOf(follower.machine).versions();
}

describe("the check of a release", () => {
  const large = () => "x".repeat(1_000_000);
  const $rename = { seats: "places" };
  const faulty: Record<string, [() => unknown, ...string[]]> = {
    "renames a table": [renamed(), "table seats", "table places", "$rename"],
    "renames a field": [release({ state: { count: 0 } }), "field sold"],
    "turns a field into a table": [
      release({ state: { sold: new Table() } }),
      "field sold",
    ],
    "throws for one row": [throwing, "state.seats[5]", "JSON"],
    "has a stricter schema": [release({ row: NOT_FIVE }), "state.seats[5]"],
    "refuses a renamed row": [renamed({ $rename }, NOT_FIVE), "places[5]"],
    "migrates to invalid rows": [
      release({ migration: { seats: String } }),
      "state.seats[0]",
    ],
    "builds a huge field": [
      release({
        state: { sold: "" },
        migration: { $fields: () => ({ sold: large() }) },
      }),
      "maxEntryBytes",
    ],
    "builds a huge row": [
      release({ row: z.string(), migration: { seats: large } }),
      "state.seats[0]",
      "maxEntryBytes",
    ],
    "removes a timer's command": [
      release({ commands: {} }),
      "remind",
      "does not define",
    ],
    "refuses a timer's input": [
      release({ commands: { remind: { input: z.string(), run() {} } } }),
      "remind",
      "input",
    ],
  };
  for (const [name, [newMachine, ...facts]] of Object.entries(faulty)) {
    it(`fails if the release ${name}`, async () => {
      const leader = filled();
      await leader.restart(newMachine);
      assertMentions(leader.check() ?? "", ...facts);
      const error = assertThrows(() => leader.machine.inspect(() => {}));
      assertCode(error, "machineFailed", ...facts);
    });
  }

  it("passes once a migration renames or deletes the data", async () => {
    const leader = filled();
    const emptied = release({ row: z.never(), migration: { seats: null } });
    for (
      const next of [renamed({ $rename }), renamed({ seats: null }), emptied]
    ) {
      await leader.restart(next);
      assertEquals(leader.check(), undefined);
    }
  });

  it("runs in slices, and sees what is written meanwhile", () =>
    withWallClock(() => {
      const [leader, follower] = [filled(5_000), new Leader(strict)];
      leader.call("put", [3_000, -1]);
      assertEquals(follow(follower, leader).checkedPercent, 39);
      leader.call("put", [3_000, 1]);
      assertEquals(follow(follower, leader).checkedPercent, 79);
      leader.call("put", [1, -1]);
      assertMentions(
        follow(follower, leader).problem ?? "",
        "1 row",
        "seats[1]",
      );
    }));

  it("lets no query miss a row that the release cannot index", () =>
    withWallClock(() => {
      const shop = (convert?: (row: { slot: number }) => unknown) =>
        defineMachine({
          state: {
            seats: new Table({
              key: z.int(),
              row: z.object({ slot: z.any() }),
              indexes: { bySlot: { on: ["slot"] } },
            }),
          },
          commands: {
            fill: {
              input: z.int(),
              run({ seats }, from) {
                for (let slot = from; slot < from + 500; slot++) {
                  seats.set(slot, { slot });
                }
              },
            },
            remove: {
              input: z.int(),
              run: ({ seats }, at) => seats.delete(at),
            },
          },
          queries: { count: ({ seats }) => seats.index("bySlot").count() },
          ...(convert &&
            { version: 2, migrations: { 2: { seats: convert } } }) as object,
        });
      const faults = [() => JSON.parse("{"), () => ({ slot: [] })];
      for (const fault of faults) {
        const leader = new Leader(shop());
        for (let from = 0; from < 5_000; from += 500) leader.call("fill", from);
        const follower = new Leader(
          shop((row) => row.slot === 4_999 ? fault() : row),
        );
        assert(follow(follower, leader).checkedPercent !== undefined);
        assertCode(assertThrows(() => follower.ask("count")), "releaseRefused");

        leader.call("remove", 4_999);
        assert(follow(follower, leader).checkedPercent !== undefined);
        assertEquals(follower.ask("count"), 4_999);
      }
    }));

  it("lets a rollback serve at once, although it cannot index a row", async () => {
    const notes = (indexes: object) =>
      defineMachine({
        state: {
          notes: new Table({
            key: z.int(),
            row: z.object({ text: z.string() }),
            indexes,
          } as never) as Table<number, { text: string }>,
        },
        commands: {
          add: {
            input: z.string(),
            run: ({ notes }, text) => void notes.set(notes.size, { text }),
          },
        },
        queries: { size: ({ notes }) => notes.size },
      });
    const indexed = notes({ byText: { on: ["text"] } });
    const leader = new Leader(indexed);
    leader.call("add", "short");
    await leader.restart(notes({}));
    assertEquals(leader.check(), undefined);
    leader.runAllDue();
    leader.call("add", "x".repeat(5_000));
    await leader.restart(indexed);
    assertEquals(hooksOf(leader.machine).versions().checkedPercent, 0);
    assertEquals(leader.ask("size"), 2);
  });

  it("fails after it has passed, until every bad row is repaired or deleted", () =>
    withWallClock(() => {
      const [leader, follower] = [filled(), new Leader(strict)];
      const passed = { own: 1, stored: 1, oldest: 1 };
      assertEquals(follow(follower, leader), passed);
      leader.call("put", [7, -1]);
      leader.call("put", [2, -1]);
      assertMentions(
        follow(follower, leader).problem ?? "",
        "2 rows",
        "seats[2]",
      );
      leader.call("put", [2, 1]);
      assertMentions(
        follow(follower, leader).problem ?? "",
        "1 row",
        "seats[7]",
      );
      leader.call("clear");
      assertEquals(follow(follower, leader), passed);
    }));

  it("starts over when a snapshot is installed", async () => {
    const [leader, follower] = [filled(), new Leader(strict)];
    follow(follower, leader);
    leader.call("put", [7, -1]);
    await follower.machine.restore(
      toStream(await snapshotBytes(leader.machine)),
    );
    assertMentions(follower.check() ?? "", "seats[7]");
  });

  it("is skipped by a restart, but not by a second attempt after a rollback", async () => {
    const leader = filled();
    await leader.restart(strict);
    assertEquals(hooksOf(leader.machine).versions().checkedPercent, 0);
    leader.runAllDue();
    await leader.restart(release({ row: z.int().min(0) }));
    assertEquals(hooksOf(leader.machine).versions(), {
      own: 1,
      stored: 1,
      oldest: 1,
    });
    await leader.restart(release());
    leader.call("put", [7, -1]);
    await leader.restart(strict);
    assertMentions(leader.check() ?? "", "seats[7]");
  });

  it("allows a rollback despite the timers of a new command", async () => {
    const leader = new Leader(release({ commands: {} }));
    leader.call("clear");
    await leader.restart(release());
    leader.call("later");
    await leader.restart(release({ commands: {} }));
    assertEquals(leader.check(), undefined);
  });

  it("refuses a rollback that would hide the rows of a renamed table", async () => {
    const leader = new Leader(renamed());
    leader.call("remind", 1);
    await leader.restart(release());
    assertEquals(leader.check(), undefined);
    leader.call("fill", 1);
    await leader.restart(renamed());
    assertMentions(leader.check() ?? "", "table seats", "table places");
  });

  it("does not take the target of $rename for the new name of other data", async () => {
    const leader = filled();
    await leader.restart(defineMachine({
      state: { places: new Table() },
      commands: REMIND,
      version: 2,
      migrations: { 2: { $rename: { seats: "places" } } },
    }));
    assertEquals(leader.check(), undefined);
  });

  it("is repeated if a migration is changed after the switch", async () => {
    const withoutSchema = (migration: object) =>
      defineMachine({
        state: { sold: 0, seats: new Table() },
        commands: REMIND,
        ...{ version: 2, migrations: { 2: migration } } as object,
      });
    const leader = filled();
    await leader.restart(withoutSchema({ seats: Number }));
    leader.call("remind", 1);
    await leader.restart(withoutSchema({ seats: () => JSON.parse("{") }));
    assertMentions(leader.check() ?? "", "seats[0]");
  });

  it("fails for as long as $fields would block a leader", () =>
    withWallClock(async (clock) => {
      let rowMs = 15;
      const $fields = (fields: object, { seats }: { seats: Table }) => {
        for (let seat = 0; seats.has(seat); seat++) clock.now += rowMs;
        return fields;
      };
      const leader = filled(100);
      await leader.restart(release({ migration: { $fields } }));
      limitTime(leader.machine);
      assertMentions(leader.check() ?? "", "$fields", "700 ms");
      rowMs = 1;
      clock.now += 100_000;
      assertEquals(leader.check(), undefined);
    }));

  it("allows a rollback over several releases that only added data", async () => {
    const leader = new Leader(release());
    for (const state of [{ a: 0 }, { a: 0, b: new Table() }, {}]) {
      leader.call("clear");
      await leader.restart(release({ state: { sold: 0, ...state } }));
      assertEquals(leader.check(), undefined);
    }
  });

  it("sees the inner schemas of Zod 3 and Valibot", () => {
    const schemas = [z3.string(), z3.number()].flatMap((inner) => [
      z3.object({ inner }),
      z3.lazy(() => inner),
      { type: "lazy", getter: () => inner },
    ]);
    assertEquals(
      new Set(schemas.map((it) => fingerprint(it))).size,
      schemas.length,
    );
  });

  it("tells schemas apart, whether or not they have been used", () => {
    const create = (): z.ZodType[] => {
      const tree: z.ZodType = z.lazy(() => z.array(tree));
      return [
        tree,
        z.object({ _id: z.int() }),
        z.object({ _id: z.date() }),
        z.strictObject({ _id: z.date() }),
        z.string().regex(/a/),
        z.string().regex(/b/),
        z.string().refine((text) => text > "a"),
        z.string().refine((text) => text > "b"),
        z.number().default(Math.random),
      ];
    };
    const used = create();
    for (const schema of used) schema.safeParse({});
    assertEquals(
      used.map((it) => fingerprint(it)),
      create().map((it) => fingerprint(it)),
    );
    assertEquals(new Set(used.map((it) => fingerprint(it))).size, used.length);
  });
});

describe("a follower that has passed its release check", () => {
  it("stays ready between turns while the old release writes", () =>
    withTrio(release(), async ({ follower, leader, trio, world }) => {
      await world.value(leader.commands.fill(10));
      const upgraded = await trio.restart(follower.id, strict);
      await world.until("the check passes", () => upgraded.status().ready);
      const seen = new Set<boolean>();
      const runTurns = world.clock.runScheduled.bind(world.clock);
      world.clock.runScheduled = () => {
        seen.add(upgraded.status().ready);
        return runTurns();
      };
      // A batch that contains a state check is applied asynchronously.
      for (let seat = 0; seat < 20; seat++) {
        const written = leader.commands.put([seat, 1]);
        world.clock.fireNext(Infinity);
        await world.value(written);
      }
      assertEquals([...seen], [true]);
    }, { tuning: { stateCheckMs: 1 } }));
});

describe("a group whose members all get a new release at once", () => {
  const faulty = { new: throwing, same: release({ row: NOT_FIVE }) };
  for (const [kind, newMachine] of Object.entries(faulty)) {
    it(`executes nothing if it fails at the ${kind} version, until one member is rolled back`, () =>
      withTrio(release(), async ({ leader, trio, world }) => {
        await world.value(leader.commands.fill(10));
        for (const id of [1, 2, 3]) await trio.restart(id, newMachine);
        await world.advance(30_000);
        const follower = present(
          trio.members.findLast((one) => one.status().role !== "leader"),
        );
        const error = await assertRejects(() =>
          world.value(follower.commands.clear())
        );
        assertCode(error, "releaseRefused", "seats[5]");
        assert(trio.members.every((member) => !member.status().ready));
        const old = await trio.restart(follower.id, release());
        await world.advance(5_000);
        await world.value(old.commands.put([10, 0]));
        assertEquals(await world.value(old.queries.size()), 11);
      }));
  }

  it("waits for the end of a long check, even with a leader", async () => {
    const cluster = await startTestCluster(release(), { size: 1 });
    try {
      const first = await cluster.leader();
      await first.commands.fill(10);
      const slow = () => {
        const machine = untyped(throwing);
        const check = hooksOf(machine).checkRelease;
        let turnsAsLeader = 0;
        const checkRelease = (maxBytes: number) => {
          const member = cluster.member(1);
          if (member === first || member.status().role !== "leader") return;
          if (++turnsAsLeader > 200) check(maxBytes);
        };
        Object.assign(internalsOf(machine).defined ?? {}, { checkRelease });
        return machine as unknown as ReturnType<typeof throwing>;
      };
      const { ready, versions } = (await cluster.restart(1, slow)).status();
      assertEquals([ready, versions?.stored], [false, 1]);
      assertMentions(versions?.problem ?? "", "seats[5]");
    } finally {
      await cluster.stop();
    }
  });
});

describe("checkRelease()", () => {
  it("finds a change that the fingerprint misses", async () => {
    const below = (max: number) =>
      release({ row: z.int().refine((row) => row < max) });
    const cluster = await startTestCluster(below(10), { size: 1 });
    try {
      const member = await cluster.leader();
      await member.commands.fill(10);
      const backup = (await member.backup()).chunks();
      const error = await assertRejects(() => checkRelease(below(5), backup));
      assertCode(error, "machineFailed", "seats[5]");
    } finally {
      await cluster.stop();
    }
  });

  it("asks for a stream instead of calling a path or a buffer corrupt", async () => {
    for (const backup of ["a.backup", new Uint8Array(8)]) {
      await assertRejects(
        () => checkRelease(strict, backup as never),
        TypeError,
        "createReadStream",
      );
    }
  });

  it("checks a backup", async () => {
    const cluster = await startTestCluster(release(), { size: 1 });
    try {
      const member = await cluster.leader();
      await member.commands.fill(10);
      const check = async (next: () => unknown, filter?: () => boolean) =>
        await checkRelease(next, (await member.backup()).chunks(), { filter });
      await check(strict);
      const { message } = await assertRejects(
        () => check(renamed()),
        Error,
        "$rename",
      );
      assert(!message.includes("version 1"), message);
      assertCode(
        await assertRejects(() => check(throwing)),
        "machineFailed",
        "seats[5]",
      );
      await assertRejects(() => check(throwing, () => false), RangeError);
    } finally {
      await cluster.stop();
    }
  });
});
