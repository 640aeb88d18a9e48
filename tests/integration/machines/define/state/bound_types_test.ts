/** A bound or cursor with a part of the wrong type is refused, and no other is. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import { readPage } from "../../../../../src/admin/routes/tables/pages.ts";
import {
  listTables,
  scanTable,
} from "../../../../../src/machines/define/browse.ts";
import { encodeKey } from "../../../../../src/machines/define/store/keys.ts";
import { put } from "../../../../../src/machines/define/store/writes.ts";
import { property } from "../../../../support/core/properties/property.ts";
import {
  accepting,
  Leader,
} from "../../../../support/machines/define/support.ts";

// The tests pass what the types forbid.
// deno-lint-ignore no-explicit-any
type Any = any;

const WRONG = { code: "TypeError", message: /wrong type/ };
const READS = ["count", "first", "last", "page", "entries", "keys", "values"];

/** Hides that a schema is from Zod, which is how other libraries look. */
function opaque(schema: z.ZodType) {
  return { parse: (value: unknown) => schema.parse(value) };
}

const KINDS = {
  zod: (schema: z.ZodType) => schema,
  opaque,
  unchecked: () => accepting(),
};

function start(table: Any, entries: [key: unknown, row: unknown][]) {
  let work: (rows: Any) => unknown;
  const leader = new Leader(defineMachine({
    state: { rows: table },
    commands: { run: { run: ({ rows }) => work(rows) } },
    queries: { read: ({ rows }) => work(rows) },
  }));
  const run = (given: typeof work) => (work = given, leader.call("run"));
  run((rows) => entries.forEach(([key, row]) => rows.set(key, row)));
  const read = (given: typeof work) => (work = given, leader.ask("read"));
  return { leader, run, read };
}

function startKeys(key: unknown, keys: unknown[]) {
  const table = key ? new Table({ key, row: z.int() } as Any) : new Table();
  return start(table, keys.map((key) => [key, 0]));
}

function consume(view: Any, method: string, range: object): void {
  view[method](range)?.[Symbol.iterator]?.().next();
}

describe("A bound of the wrong type", () => {
  it("does not delete all ten rows instead of four", () => {
    const key = z.tuple([z.string(), z.int()]);
    const keys = Array.from({ length: 10 }, (_, id) => ["a", id]);
    for (const schema of [key, opaque(key), accepting(), undefined]) {
      const { run } = startKeys(schema, keys);
      const until = (id: unknown) =>
        run((rows) => rows.deleteRange({ prefix: ["a"], to: ["a", id] }));
      for (const id of ["4", "", "undefined"]) {
        assert.throws(() => until(id), WRONG);
      }
      assert.equal(until(4), 4);
    }
  });

  it("is refused in every part, option and method", async () => {
    const shape = fc.array(fc.boolean(), { minLength: 1, maxLength: 3 });
    const kind = fc.constantFrom(...Object.values(KINDS));
    const flag = fc.boolean();
    await property(
      fc.property(
        shape,
        kind,
        flag,
        fc.nat(),
        flag,
        (areText, wrap, isScalar, seed, isEmpty) => {
          isScalar &&= areText.length === 1;
          isEmpty &&= wrap === KINDS.zod;
          const at = seed % areText.length;
          const types = areText.map((isText) => isText ? z.string() : z.int());
          const partsOf = (id: number) =>
            areText.map((it) => it ? `${id}` : id);
          const toKey = (parts: unknown[]) => isScalar ? parts[0] : parts;
          const names = areText.map((_, at) => `p${at}`);
          const toRow = (parts: unknown[]) =>
            Object.fromEntries(names.map((name, at) => [name, parts[at]]));
          const table = new Table({
            key: wrap(isScalar ? types[0] as Any : z.tuple(types as Any)),
            row: wrap(z.object(toRow(types) as Any)),
            indexes: {
              byRow: { on: names },
              byKey: { on: isScalar ? names : [...names.keys()] },
            },
          } as Any);
          const entries = (isEmpty ? [] : [3, 4, 5]).map(partsOf)
            .map((parts): [unknown, unknown] => [toKey(parts), toRow(parts)]);
          const { read, run } = start(table, entries);
          const right = partsOf(4);
          const wrong = right.with(at, areText[at] ? 4 : "4");
          for (const parts of [right, wrong, wrong.slice(0, at + 1)]) {
            const check = (
              work: Parameters<typeof run>[0],
              error: object = WRONG,
            ) => {
              for (const call of [read, run]) {
                if (parts === right) call(work);
                else assert.throws(() => call(work), error);
              }
            };
            for (const option of ["prefix", "from", "to", "after"]) {
              const range = {
                ...!isScalar && { prefix: [] },
                [option]: toKey(parts),
              };
              for (const method of READS) {
                const isCursor = option === "after" && method === "page";
                const error = isCursor ? { code: "invalidPosition" } : WRONG;
                check((rows) => consume(rows, method, range), error);
                if (option === "after") continue;
                for (const name of ["byRow", "byKey"]) {
                  const range = { prefix: [], [option]: parts };
                  check((rows) => consume(rows.index(name), method, range));
                }
              }
              if (parts === right) continue;
              assert.throws(
                () => run((rows) => rows.deleteRange(range)),
                WRONG,
              );
            }
            if (parts.length < names.length) continue;
            check((rows) => rows.index("byRow").get(...parts));
          }
          assert.equal(read((rows) => rows.size), entries.length);
        },
      ),
      600,
    );
  });

  it("is refused if it is a tuple for a scalar, or the reverse", () => {
    const cases = [
      [z.int(), 4, { from: 0, to: [4] }],
      [z.tuple([z.int()]), [4], { from: "[4]" }],
    ] as const;
    for (const [schema, key, range] of cases) {
      for (const given of [schema, opaque(schema), undefined]) {
        const { run } = startKeys(given, [key]);
        assert.throws(() => run((rows) => rows.deleteRange(range)), WRONG);
      }
    }
  });

  it("is refused if it is text for a date, also among new rows", () => {
    for (const wrap of Object.values(KINDS)) {
      const row = wrap(z.object({ at: z.date().optional() }));
      const indexes = { byTime: { on: ["at"] } };
      const { run } = start(
        new Table({ key: z.int(), row, indexes } as Any),
        [],
      );
      const count = (end: unknown) =>
        run((rows) => {
          rows.set(0, {});
          rows.set(1, { at: new Date(5) });
          return rows.index("byTime").count({ to: [end] });
        });
      assert.throws(() => count(new Date(1).toISOString()), WRONG);
      assert.deepEqual([1, new Date(6), Infinity, null].map(count), [
        0,
        1,
        1,
        0,
      ]);
    }
  });

  it("is refused for the member of a union that its first part selects", () => {
    const schema = z.union([
      z.tuple([z.literal("user"), z.string()]),
      z.tuple([z.enum(["order"]), z.int()]),
    ]);
    for (const given of [schema, opaque(schema), undefined]) {
      const { read } = startKeys(given, [["user", "1"], ["order", 1]]);
      const count = (...to: unknown[]) =>
        read((rows) => rows.count({ prefix: [to[0]], to }));
      assert.deepEqual([count("user", "4"), count("order", 4)], [1, 1]);
      assert.throws(() => count("user", 4), WRONG);
      assert.throws(() => count("order", "4"), WRONG);
    }
  });

  it("is refused as the prefix of an operator", async () => {
    const table = new Table({
      key: z.tuple([z.string(), z.int()]),
      row: z.object({ size: z.int().optional() }),
      indexes: { bySize: { on: [0, "size"] } },
    });
    const { store } = start(table, [[["a", 4], { size: 4 }]]).leader.machine;
    const source = {
      list: () => listTables(store),
      scan: (range: Any) => scanTable(store, range),
    };
    for (const index of [undefined, "bySize"]) {
      const count = async (prefix: string) =>
        (await readPage(source, { table: "rows", index, prefix })).rows.length;
      await assert.rejects(count('["a","4"]'), { status: 400 });
      for (const prefix of ['["a",5]', '["b",4]', "4"]) {
        assert.equal(await count(prefix), 0);
      }
      assert.equal(await count('["a",4]'), 1);
    }
  });
});

describe("A bound of the right type", () => {
  it("need not be a valid key", () => {
    const key = z.tuple([z.string().min(1), z.int().min(1)]);
    for (const schema of [key, opaque(key), undefined]) {
      const { read } = startKeys(schema, [["a", 1], ["a", 2]]);
      const ends = [
        [],
        [""],
        ["a"],
        ["a", 0],
        ["a", 1.5],
        ["a", 1, "x"],
        ["a", Infinity],
      ];
      assert.deepEqual(
        read((rows) => ends.map((to) => rows.count({ prefix: [], to }))),
        [0, 0, 0, 0, 1, 1, 2],
      );
    }
  });

  it("may have any type of a union, even if no row has it", () => {
    const part = z.union([z.int().min(1), z.string().min(1)]);
    const parts = [
      part,
      z.literal([1, "a", "4"]),
      z.lazy(() => part),
      part.readonly(),
    ];
    for (const type of parts) {
      for (const wrap of [KINDS.zod, opaque]) {
        for (
          const [stored, bounds] of [
            [1, ["", "4"]],
            ["4", [
              0,
              Infinity,
            ]],
          ] as const
        ) {
          const table = new Table({
            key: wrap(z.tuple([type])),
            row: wrap(z.object({ value: type.nullish() })),
            indexes: { main: { on: ["value"] } },
          } as Any);
          const { run } = start(table, [[[stored], { value: stored }]]);
          for (const bound of bounds) {
            run((rows) => {
              assert.equal(rows.index("main").get(bound), undefined);
              rows.page({ after: [bound] });
              const count = rows.deleteRange({
                from: [bound],
                to: [bound],
                prefix: [bound],
              });
              assert.equal(count, 0);
            });
          }
        }
      }
    }
  });

  it("may be of a type that a table without a schema has lost", () => {
    const { run } = startKeys(undefined, ["name"]);
    for (const range of [{ from: 0, to: Infinity }, { prefix: ["user"] }]) {
      const counts = run((
        rows,
      ) => [rows.count(range), rows.deleteRange(range)]);
      assert.deepEqual(counts, [0, 0]);
    }
  });

  it("may have the type of rows that an earlier release has stored", () => {
    const { leader, run } = startKeys(z.int(), [1]);
    leader.machine.store.write(
      put("rows", encodeKey("4"), 1, Uint8Array.of(0)),
    );
    leader.failOver();
    assert.equal(run((rows) => rows.deleteRange({ from: "0" })), 1);
  });
});
