import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import * as z3 from "zod/v3";
import { defineMachine, Table } from "../../../../../mod.ts";
import { REPAIR } from "../../../../../src/machines/define/calls.ts";
import { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { startTestCluster } from "../../../../../src/testing/mod.ts";
import {
  accepting,
  hooksOf,
  Leader,
  withTrio,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import {
  assertEachMentions,
  assertMentions,
} from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

type Name = "prices" | "fees";
type Parser = { parse(input: unknown): unknown };

function release(row: Parser = z.unknown(), rest = {}, more: object = {}) {
  const table = () => new Table({ key: z.int(), row });
  return defineMachine({
    ...rest,
    state: { prices: table(), fees: table() },
    commands: {
      ...more,
      put: {
        input: accepting<[Name, from: number, to: number, row: unknown]>(),
        run(state, [name, from, to, row]) {
          for (let key = from; key < to; key++) state[name].set(key, row);
        },
      },
      erase: {
        input: accepting<[Name, from: number, to: number]>(),
        run: (state, [name, from, to]) =>
          to === from + 1
            ? state[name].delete(from)
            : state[name].deleteRange({ from, to }),
      },
      later: { run: (_, __, ctx) => ctx.after(1e6, "remind" as "later") },
    },
    queries: { get: (state, name: Name) => state[name].get(0) },
  });
}

function leaderWith(row: unknown, count = 1): Leader {
  const leader = new Leader(release());
  leader.call("put", ["prices", 0, count, row]);
  leader.call("put", ["fees", 0, 1, row]);
  return leader;
}

/** Returns the request for the command that a refusal names. */
function acceptance(refusal = "") {
  const id = present(/balsa release accept (\w+)/.exec(refusal)?.[1]);
  return { name: REPAIR, input: { action: "accept", release: id } };
}

describe("a refusal", () => {
  it("counts the findings of every table, and advises a migration", async () => {
    const leader = leaderWith("7", 3_600);
    await leader.restart(release(z.unknown(), {}, { remind: { run() {} } }));
    leader.call("later");
    await leader.restart(release(z.int()));
    const refusal = leader.check() ?? "";
    assertMentions(refusal, "3600 rows of prices", "1 row of fees", "1 timer");
    assertMentions(refusal, "raise the version and write a migration");
    assertMentions(refusal, "balsa data fees");
    assert(!refusal.includes("balsa data prices"), refusal);
  });

  it("has exact counts, whatever the old leader writes during the scan", () =>
    withWallClock(() => {
      for (let seed = 0; seed < 8; seed++) {
        const random = new SimRandom(seed);
        const leader = leaderWith(0, 2_500);
        const follower = new Leader(release(z.int().min(0)));
        for (let step = 0; step < 12; step++) {
          const from = random.below(2_500);
          const range = ["prices", from, from + random.pick([1, 1, 40, 300])];
          if (random.chance(0.3)) leader.call("erase", range);
          else leader.call("put", [...range, random.pick([-1, -1, 1])]);
          follower.log.push(...leader.log.slice(follower.log.length));
          follower.apply();
          hooksOf(follower.machine).checkRelease(follower.maxBytes);
        }
        const { length } = leader.machine.inspect((state) =>
          [...Object(state).prices.values()].filter((row) => row < 0)
        );
        const [, found = 0] = /(\d+) rows? of/.exec(follower.check() ?? "") ??
          [];
        assertEquals(Number(found), length, `seed ${seed}`);
      }
    }));
});

describe("a migration", () => {
  const toCents = (price: number) => price * 100;
  const second = (migration: object, later = {}) =>
    release(z.int(), { version: 2, migrations: { 2: migration }, ...later });
  const edits = {
    "the conversion of fees": { prices: toCents, fees: toCents },
    "the deletion of prices": { prices: null },
    "the conversion of $fields": { prices: toCents, $fields: () => ({}) },
    "the renaming of old to fees": {
      prices: toCents,
      $rename: { old: "fees" },
    },
  };

  for (const [part, edited] of Object.entries(edits)) {
    it(`cannot get ${part} once it has run`, async () => {
      for (const leader of [leaderWith(7), new Leader(release())]) {
        await leader.restart(second({ prices: toCents }));
        leader.call("erase", ["prices", 5, 6]);
        leader.runAllDue();
        const raised = { version: 3, migrations: { 2: edited, 3: {} } };
        for (const hotfix of [second(edited), second(edited, raised)]) {
          await leader.restart(hotfix);
          const refusal = leader.check() ?? "";
          assertMentions(refusal, part, "migrations[2]", "Raise the version");
          assert(!refusal.includes("accept"), refusal);
          assertThrows(() => leader.call("later"), Error, part);
        }
      }
    });
  }

  it("keeps its effect if the hotfix gets a version of its own", async () => {
    const leader = leaderWith(7);
    const migrations = { 2: { prices: toCents }, 3: { fees: toCents } };
    const releases = [
      second(migrations[2]),
      release(z.int(), { version: 3, migrations }),
      release(z.int(), { version: 3 }),
    ];
    for (const next of releases) {
      await leader.restart(next);
      assertEquals(leader.check(), undefined);
      leader.runAllDue();
    }
    assertEquals(
      [leader.ask("get", "prices"), leader.ask("get", "fees")],
      [700, 700],
    );
  });

  it("is refused for a forgotten property, even if other rows drop it on purpose", async () => {
    const leader = leaderWith({ kind: "net", cents: 7 });
    leader.call("put", ["prices", 1, 2, { kind: "gross", cents: 7 }]);
    const prices = (row: { kind: string; cents: number }) =>
      row.kind === "net" ? { kind: "net", net: row.cents } : { kind: "gross" };
    const migrations = { 2: { prices } };
    await leader.restart(release(z.unknown(), { version: 2, migrations }));
    assertMentions(leader.check() ?? "", "prices[1]", "would erase cents");
  });

  it("can lose a table only once all rows are rewritten", async () => {
    const leader = leaderWith(7);
    const full = second({ prices: toCents, fees: toCents });
    await leader.restart(full);
    leader.runDue();
    await leader.restart(second({ prices: toCents }));
    assertMentions(leader.check() ?? "", "removes the conversion of fees");
    await leader.restart(full);
    leader.runAllDue();
    await leader.restart(second({ prices: toCents }));
    assertEquals([leader.check(), leader.ask("get", "fees")], [undefined, 700]);
  });
});

describe("an accepted release", () => {
  const fromNow = {
    "a date": () => z.date().min(new Date()),
    "a date in Zod 3": () => z3.date().min(new Date(Date.now())),
    "a number": () => z.coerce.number().min(Date.now()),
  };
  for (const [kind, schema] of Object.entries(fromNow)) {
    it(`stays accepted although its schema has ${kind} from the clock`, async () => {
      const past = Date.now() - 1_000;
      const leader = leaderWith(kind === "a number" ? past : new Date(past));
      await leader.restart(release(schema()));
      leader.execute(acceptance(leader.check()));
      for (let start = 0; start < 3; start++) {
        for (const at = Date.now(); Date.now() === at;);
        await leader.restart(release(schema()));
        assertEquals(leader.check(), undefined);
        leader.call("erase", ["fees", 0, 1]);
        leader.check();
        assertEachMentions(leader.problems, [
          "invalidData",
          "1 row of prices",
        ]);
      }
    });
  }

  it("lets a whole group serve again after one request", () =>
    withTrio(release(), async ({ leader, trio, world }) => {
      await world.value(leader.commands.put(["prices", 0, 3, 2e12]));
      for (const id of [1, 2, 3]) {
        await trio.restart(id, release(z.number().min(3e12 + id)));
      }
      await world.advance(5_000);
      const follower = present(
        trio.members.find((member) => member.status().role !== "leader"),
      );
      assert(trio.members.every((member) => !member.status().ready));
      const request = acceptance(follower.status().versions?.problem);
      await world.value(follower.propose(request as never));
      await world.advance(2_000);
      await world.value(follower.commands.erase(["prices", 0, 1]));
      await world.advance(2_000);
      for (const member of trio.members) {
        assert(member.status().ready);
        const messages = member.problems().map(({ message }) => message);
        assertEachMentions(messages, ["2 rows of prices"]);
      }
    }));

  it("may be another build of the previous one, despite pending timers", async () => {
    const leader = new Leader(release(z.int().refine((row) => row > 0)));
    leader.call("erase", ["fees", 0, 1]);
    await leader.restart(release(z.int(), {}, { remind: { run() {} } }));
    leader.call("later");
    await leader.restart(release(z.int().refine((r) => r > 0)));
    leader.execute(acceptance(leader.check()));
    leader.apply();
    assertEquals(leader.check(), undefined);
    assertEachMentions(leader.problems, ["1 timer", "balsa timers cancel"]);
  });

  it("may declare other tables, and keeps the stored ones", async () => {
    const leader = leaderWith(7);
    await leader.restart(
      defineMachine({ state: { costs: new Table() }, commands: {} }),
    );
    leader.execute(acceptance(leader.check()));
    leader.apply();
    assertEquals(leader.check(), undefined);
    leader.runAllDue();
    assertEachMentions(leader.problems, ["table fees"], ["table prices"]);
  });

  it("does not open the gate for another release or a new version", async () => {
    const leader = leaderWith("7");
    await leader.restart(release(z.int()));
    leader.execute(acceptance(leader.check()));
    leader.runAllDue();
    await leader.restart(release(z.int().min(1)));
    assertMentions(leader.check() ?? "", "1 row of prices", "accept");
    await leader.restart(
      release(z.int(), { version: 2, migrations: { 2: {} } }),
    );
    const refusal = leader.check() ?? "";
    assertMentions(refusal, "version 2", "1 row of prices", "1 row of fees");
    assert(!refusal.includes("accept"), refusal);
  });
});

describe("a rollback", () => {
  it("lists the rows that it rejects, also after a restart, until they are gone", async () => {
    const old = release(z.enum(["open"]));
    await using cluster = await startTestCluster(old, { size: 1 });
    await cluster.member(1).commands.put(["prices", 0, 5, "open"]);
    const newer = await cluster.restart(1, release(z.enum(["open", "held"])));
    await newer.commands.put(["prices", 0, 2_500, "held"]);
    const listed = () =>
      cluster.member(1).problems().map(({ code, message }) =>
        `${code}: ${message}`
      );
    for (const count of [2_500, 2_499]) {
      const member = await cluster.restart(1, old);
      assertEquals(await member.queries.get("prices"), "held");
      assertEachMentions(listed(), [
        "invalidData",
        `${count} rows of prices`,
      ]);
      await member.commands.put(["prices", count - 1, count, "open"]);
      assertEachMentions(listed(), [`${count - 1} rows of prices`]);
      await member.snapshot();
    }
    await cluster.member(1).commands.erase(["prices", 0, 2_498]);
    assertEquals(listed(), []);
  });
});
