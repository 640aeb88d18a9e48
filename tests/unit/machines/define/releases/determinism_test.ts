import { randomBytes, randomUUID } from "node:crypto";
import { describe, it } from "node:test";
import {
  assertEquals,
  assertRejects,
  assertStrictEquals,
  assertThrows,
} from "@std/assert";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import {
  checkRelease,
  startTestCluster,
} from "../../../../../src/testing/mod.ts";
import {
  assertCode,
  Leader,
  withNow,
  withWallClock,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";

type Row = { createdAt: number; extra?: unknown };
type Derive = (row: Row) => unknown;

const CREATED_AT = 1_700_000_000_000;
const DAY_MS = 86_400_000;
const REASON = "depends on the clock or on random numbers";

function release(migrations: object[] = [], row: z.ZodType = z.unknown()) {
  return defineMachine({
    state: {
      last: { createdAt: CREATED_AT },
      rows: new Table({ key: z.int(), row }),
    },
    commands: {
      put: {
        input: z.int(),
        run: ({ rows }, key) => void rows.set(key, { createdAt: CREATED_AT }),
      },
      touch: { run() {} },
    },
    queries: { get: ({ rows }, key: number) => rows.get(key) },
    ...{
      version: 1 + migrations.length,
      migrations: Object.fromEntries(migrations.map((it, at) => [at + 2, it])),
    } as object,
  });
}

const ofRows = (derive: Derive) => ({
  rows: (row: Row) => ({ ...row, extra: derive(row) }),
});

const MIGRATIONS: Record<string, (derive: Derive) => object> = {
  "a row migration": ofRows,
  "a field migration": (derive) => ({
    $fields: ({ last }: { last: Row }) => ({
      last: { ...last, extra: derive(last) },
    }),
  }),
  "a field migration that writes a row": (derive) => ({
    $fields(fields: { last: Row }, { rows }: { rows: Table<number, unknown> }) {
      rows.set(9, derive(fields.last));
      return fields;
    },
  }),
};

let counter = 0;
const temporal = Reflect.get(globalThis, "Temporal");

const UNSTABLE: Derive[] = [
  () => randomUUID(),
  () => crypto.randomUUID(),
  () => randomBytes(16).toString("hex"),
  () => Math.random(),
  () => Math.random() < 0.001,
  () => Math.random() < 0.999,
  () => new Date(),
  () => Date(),
  () => Date.now(),
  () => new Date().toISOString().slice(0, 10),
  () => new Date().getFullYear(),
  () => new Date().getUTCMonth(),
  () => new Date().getUTCDay(),
  ({ createdAt }) => createdAt < Date.now() - 30 * DAY_MS,
  ({ createdAt }) => createdAt + 36_500 * DAY_MS < Date.now(),
  () => counter++,
  () => z.string().default(() => randomUUID()).parse(undefined),
  () => z.date().catch(() => new Date()).parse(0),
  ...temporal ? [() => temporal.Now.plainDateISO().toString()] : [],
];

const STABLE: Derive[] = [
  ({ createdAt }) => new Date(createdAt),
  ({ createdAt }) => new Date(createdAt) instanceof Date,
  () => [new Date(2020, 1, 1), Date.UTC(2020, 1), Date.parse("2020-01-01")],
  ({ createdAt }) => new Date().setTime(createdAt),
  () => Math.floor(Math.random()),
  ({ createdAt }) => z.number().max(Date.now()).parse(createdAt),
  () => [-0, new Map([[1, new Set([2n])]]), Uint8Array.of(1)],
];

async function upgraded(newMachine: () => unknown): Promise<Leader> {
  const leader = new Leader(release());
  leader.call("put", 1);
  await leader.restart(newMachine);
  return leader;
}

describe("the release check", () => {
  for (const [name, migrate] of Object.entries(MIGRATIONS)) {
    it(`refuses ${name} that depends on the clock or on chance`, () =>
      withWallClock(async (clock) => {
        clock.now = CREATED_AT + DAY_MS;
        for (const derive of UNSTABLE) {
          const leader = await upgraded(release([migrate(derive)]));
          assertMentions(leader.check() ?? `passed: ${derive}`, REASON);
          assertCode(assertThrows(() => leader.ask("get", 1)), "machineFailed");
        }
      }));

    it(`accepts ${name} that only uses dates`, async () => {
      const globals = () => [Date, Date.now, Math.random];
      const before = globals();
      for (const derive of STABLE) {
        const leader = await upgraded(release([migrate(derive)]));
        assertEquals(leader.check(), undefined, `${derive}`);
      }
      globals().forEach((it, at) => assertStrictEquals(it, before[at]));
    });
  }

  it("refuses a saved reference to the clock, but not a stored time that is current", async () => {
    let polls = 0;
    await withNow(() => CREATED_AT + Math.floor(polls++ / 1_000), async () => {
      const time = z.number().default(Date.now);
      for (const migrate of Object.values(MIGRATIONS).slice(0, 2)) {
        const check = async (derive: Derive) => {
          const leader = await upgraded(release([migrate(derive)]));
          polls = 0;
          return leader.check();
        };
        assertMentions(
          await check(() => time.parse(undefined)) ?? "passed",
          REASON,
        );
        assertEquals(await check(({ createdAt }) => createdAt), undefined);
      }
    });
  });

  it("refuses a migration once an old leader writes the table's first row", () => {
    const old = new Leader(release());
    old.call("touch");
    const member = new Leader(release([ofRows(() => new Date())]));
    const follow = () => {
      member.log.push(...old.log.slice(member.log.length));
      member.apply();
      return member.check();
    };
    assertEquals(follow(), undefined);
    old.call("put", 1);
    assertMentions(follow() ?? "passed", REASON, "state.rows[1]");
  });

  it("accepts a migration that the group has already switched to", async () => {
    const random = ofRows(() => randomUUID());
    // Without a check, the leader switches as an earlier version of Balsa did.
    const leader = await upgraded(release([random]));
    leader.call("touch");
    const rebuilt = ofRows(() => crypto.randomUUID());
    const keep = { rows: (row: Row) => row };
    for (
      const next of [
        release([random]),
        release([rebuilt], z.object()),
        release([random, keep]),
      ]
    ) {
      await leader.restart(next);
      assertEquals(leader.check(), undefined);
      assertEquals(typeof (leader.ask("get", 1) as Row).extra, "string");
    }
    await leader.restart(release([random, ofRows(() => Date.now())]));
    assertMentions(leader.check() ?? "passed", REASON);
  });

  it("refuses a row schema that would fill in a random value", async () => {
    for (
      const extra of [
        z.string().default(randomUUID),
        z.string().catch(() => randomUUID()),
      ]
    ) {
      const leader = await upgraded(release([], z.object({ extra })));
      assertMentions(leader.check() ?? "passed", "would change extra");
    }
  });

  it("finds the fault in a backup", async () => {
    await using cluster = await startTestCluster(release(), { size: 1 });
    const member = await cluster.leader();
    await member.commands.put(1);
    const check = async (derive: Derive) =>
      checkRelease(release([ofRows(derive)]), (await member.backup()).chunks());
    await check(({ createdAt }) => new Date(createdAt));
    const error = await assertRejects(() => check(() => new Date().getDay()));
    assertCode(error, "machineFailed", REASON);
  });
});
