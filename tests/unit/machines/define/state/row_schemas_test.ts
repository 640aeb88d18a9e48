import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import { defineMachine, type Migration, Table } from "../../../../../mod.ts";
import type { Schema } from "../../../../../src/contracts/state_machine.ts";
import {
  accepting,
  hooksOf,
  Leader,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

type Name = "a" | "b";
type Step = Migration<Record<Name, Table<number, unknown>>>;

const ANY = z.unknown();
const COUNT = z.object({ count: z.int().min(0) });

/** The steps lead to version 2, 3 and so on. */
function release(row: Schema<unknown>, ...steps: Step[]) {
  const table = new Table({ key: z.int(), row });
  const input = accepting<[Name, number, unknown]>();
  return defineMachine({
    state: { a: table, b: table },
    version: steps.length + 1,
    migrations: Object.fromEntries(steps.map((step, at) => [at + 2, step])),
    commands: {
      set: {
        input,
        run: (state, [name, key, row]) => state[name].set(key, row),
      },
      assign: {
        input,
        run: (state, [name, key, part]) =>
          Object.assign(state[name].get(key) as object, part),
      },
      later: { input, run: (_, write, ctx) => ctx.after(0, "set", write) },
      all: { run: ({ a, b }) => [[...a.values()], [...b.values()]] },
    },
    queries: { all: ({ a, b }) => [[...a.values()], [...b.values()]] },
  });
}

function leaderWith(a: unknown[], b: unknown[] = []): Leader {
  const leader = new Leader(release(ANY));
  a.forEach((row, key) => leader.call("set", ["a", key, row]));
  b.forEach((row, key) => leader.call("set", ["b", key, row]));
  return leader;
}

async function assertRefused(
  leader: Leader,
  next: () => unknown,
  fact: string,
) {
  const before = leader.ask("all");
  await leader.restart(next);
  assertMentions(leader.check() ?? "", fact);
  await leader.restart(release(ANY));
  assertEquals(leader.call("all"), before);
}

describe("a table with schemas", () => {
  it("fails only the call or timer that writes an invalid key or row", () => {
    const callable = Object.assign(() => {}, {
      "~standard": COUNT["~standard"],
    });
    for (const schema of [COUNT, callable]) {
      const leader = new Leader(release(schema));
      leader.call("set", ["a", 0, { count: 1 }]);
      for (
        const [name, key, count, fact] of [
          ["set", 1, -1, "row at state.a[1]: count"],
          ["set", 0.5, 1, "key at state.a[0.5]"],
          ["assign", 0, -1, "row at state.a[0]: count"],
        ] as const
      ) {
        assertThrows(
          () => leader.call(name, ["a", key, { count }]),
          Error,
          fact,
        );
      }
      leader.call("later", ["a", 1, { count: -1 }]);
      leader.call("later", ["b", 1, { count: 2 }]);
      leader.runAllDue();
      assertEquals(leader.call("all"), [[{ count: 1 }], [{ count: 2 }]]);
    }
  });

  it("keeps the properties of a release that was rolled back", async () => {
    const row = { count: 1, note: "x", parts: [{ count: 1, note: "y" }] };
    const leader = leaderWith([row]);
    await leader.restart(release(COUNT.extend({ parts: z.array(COUNT) })));
    leader.call("assign", ["a", 0, { count: 2 }]);
    assertEquals(leader.ask("all"), [[{ ...row, count: 2 }], []]);
  });

  it("refuses exactly the values that the schema would change", () => {
    const text = z.string().trim();
    const cases: [z.ZodType, unknown, unknown][] = [
      [z.int().default(1), 2, undefined],
      [z.int().catch(0), 1, "1"],
      [z.coerce.date(), new Date(5), 5],
      [z.array(text).transform((all) => all.slice(0, 1)), ["a"], ["a", "b"]],
      [z.set(text), new Set(["a"]), new Set([" a"])],
      [z.map(text, text), new Map([["a", "b"]]), new Map([["a", " b"]])],
      [
        z.instanceof(Uint8Array).transform((all) => all.slice(0, 1)),
        Uint8Array.of(1),
        Uint8Array.of(1, 2),
      ],
    ];
    for (const [part, good, bad] of cases) {
      const leader = new Leader(release(z.object({ part })));
      const set = (part: unknown) => leader.call("set", ["a", 0, { part }]);
      set(good);
      assertThrows(() => set(bad), Error, "would change part");
    }
  });

  it("validates the rows from $fields in their final form", async () => {
    const adding = (count: number) =>
      release(
        COUNT,
        {
          $fields(fields, { b }) {
            b.set(0, count);
            return fields;
          },
        },
        { b: (count) => ({ count }) },
      );
    const leader = leaderWith([{ count: 1 }]);
    await assertRefused(leader, adding(-1), "row at state.b[0]");
    await leader.restart(adding(2));
    assertEquals(leader.call("all"), [[{ count: 1 }], [{ count: 2 }]]);
  });

  it("never stores an invalid row from a migration", async () => {
    const leader = leaderWith([-1]);
    await leader.restart(release(COUNT, { a: (count) => ({ count }) }));
    leader.call("all");
    assertThrows(() => leader.runAllDue(), Error, "row at state.a[0]");
  });

  it("needs both schemas", () => {
    // @ts-expect-error: the key is missing
    assertThrows(() => new Table({ row: COUNT }), TypeError, "key");
  });

  it("gives its types to handlers and to the newest migration", () => {
    const row = z.object({ guest: z.string(), kind: z.enum(["new", "old"]) });
    const key = z.tuple([z.string(), z.int()]);
    defineMachine({
      state: {
        a: new Table({ key, row }),
        b: new Table({ key, row }),
        c: new Table({ key, row }),
        d: new Table({ key, row: z.tuple([z.literal(1), z.array(row)]) }),
      },
      version: 3,
      migrations: {
        2: { a: ({ name }) => ({ who: name }) },
        3: {
          $rename: { old: "b" },
          $fields: (fields, { a }) => ({ ...fields, size: a.size }),
          a: ({ who }) => ({ guest: who, kind: "old" }),
          b: (row) => ({ ...row, kind: "old" }),
          // @ts-expect-error: `...row` is missing
          c: (row) => ({ kind: row.type }),
          d: (guest) => [1, [{ guest, kind: "new" }]],
          gone: null,
        },
      },
      commands: {
        guest: { run: ({ a }): string | undefined => a.get(["x", 1])?.guest },
        // @ts-expect-error: the key is a tuple
        badKey: { run: ({ a }) => a.has("x") },
        // @ts-expect-error: the row is incomplete
        badRow: { run: ({ a }) => a.set(["x", 1], { guest: "" }) },
      },
    });
  });
});

describe("a migration that drops a property", () => {
  const row = { seat: 1, note: "x" };

  it("is refused if it forgets ...row", async () => {
    const steps: Step[] = [
      { a: (row) => ({ place: row.seat }) },
      { a: ({ seat, ..._row }) => ({ place: seat }) },
      { a: ({ seat }) => ({ seat, id: crypto.randomUUID() }) },
      { a: (row) => z.object({ seat: z.int() }).parse(row) },
    ];
    for (const step of steps) {
      await assertRefused(leaderWith([row]), release(ANY, step), "erase note.");
    }
  });

  it("may remove or move it deliberately", async () => {
    const remove = (row: { note?: string }) => {
      delete row.note;
      return row;
    };
    const cases: [Step[string], unknown][] = [
      [({ note: _, ...row }) => row, { seat: 1 }],
      [({ note: _, seat }) => ({ seat }), { seat: 1 }],
      [remove, { seat: 1 }],
      [(row) => remove({ ...row }), { seat: 1 }],
      [(row) => remove(structuredClone(row)), { seat: 1 }],
      [(row) => ({ row }), { row }],
      [(row) => ({ json: JSON.stringify(row) }), { json: JSON.stringify(row) }],
    ];
    for (const [a, expected] of cases) {
      const leader = leaderWith([row]);
      await leader.restart(release(ANY, { a }));
      assertEquals(leader.call("all"), [[expected], []]);
    }
  });
});

describe("renaming a table", () => {
  const $rename = { a: "b" };
  const append = (end: string) => (row: string) => row + end;
  const insert = (name: Name): Step => ({
    $fields(fields, tables) {
      tables[name].set(9, "new");
      return fields;
    },
  });
  const cases: Record<string, [Step[], string[][]]> = {
    "replaces a table that is deleted": [[{ $rename, b: null }], [[], ["a"]]],
    "combines with row migrations before, in and after its version": [
      [
        { a: append("2"), b: null },
        { $rename, b: append("3") },
        { a: append("!"), b: append("4") },
      ],
      [[], ["a234"]],
    ],
    "frees the old name": [
      [{ $rename, b: null, ...insert("a") }],
      [["new"], ["a"]],
    ],
    "shows the new name to an earlier $fields": [
      [insert("b"), {
        $rename,
        b: null,
      }],
      [[], ["a", "new"]],
    ],
    "swaps two tables over several versions": [
      [
        { $rename: { b: "c" }, c: append("2") },
        { $rename },
        { $rename: { c: "a" } },
      ],
      [["b2"], ["a"]],
    ],
    "does not revive deleted rows": [
      [{ a: null, b: null }, { $rename }],
      [[], []],
    ],
  };
  for (const [name, [steps, expected]] of Object.entries(cases)) {
    it(name, async () => {
      const leader = leaderWith(["a"], ["b"]);
      await leader.restart(release(ANY, ...steps));
      assertEquals(leader.ask("all"), expected);
      leader.execute({ name: "all" });
      assertEquals(leader.call("all"), expected);
      leader.runAllDue();
      assertEquals(leader.call("all"), expected);
      await leader.restart(release(ANY, ...steps.map(() => ({}))));
      assertEquals(leader.ask("all"), expected);
    });
  }

  it("takes one small entry, and the next call sees it at once", async () => {
    const rows = Array.from({ length: 300 }, (_, at) => at);
    const leader = leaderWith(rows);
    await leader.restart(release(ANY, { $rename }));
    leader.execute({ name: "set", input: ["a", 0, "new"] });
    assert(present(leader.log.at(-1)).length < 300);
    assertEquals(leader.call("all"), [["new"], rows]);
    assertEquals(hooksOf(leader.machine).versions().oldest, 2);
  });

  it("never overwrites rows", async () => {
    await assertRefused(
      leaderWith([1], [2]),
      release(ANY, { $rename }),
      "already has rows",
    );
  });

  it("refuses unknown, ambiguous and internal names", () => {
    for (
      const $rename of [
        { a: "c" },
        { a: "a" },
        { a: "b", b: "a" },
        { a: "b", c: "b" },
        { $meta: "a" },
      ] as Record<string, string>[]
    ) {
      assertThrows(() => release(ANY, { $rename }), RangeError);
    }
  });
});
