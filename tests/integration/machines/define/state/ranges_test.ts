/**
 * A range selects the same rows in every method of a table and of an index.
 *
 * @module
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import * as z from "zod";
import { defineMachine, type KeyRange, Table } from "../../../../../mod.ts";
import { isSame } from "../../../../../src/util/is_same.ts";
import {
  listOf,
  property,
} from "../../../../support/core/properties/property.ts";
import { Leader } from "../../../../support/machines/define/support.ts";

const Row = z.object({ x: z.int().nullish(), y: z.int().nullish() });
const state = {
  users: new Table({
    key: z.tuple([z.string(), z.int()]),
    row: z.object({ token: z.string().optional(), expiry: z.int().nullish() }),
    indexes: {
      byId: { on: [0, 1] },
      byToken: { on: ["token"], unique: true },
      byExpiry: { on: ["expiry"] },
    },
  }),
  points: new Table({
    key: z.tuple([z.int(), z.int()]),
    row: Row,
    indexes: { byKey: { on: [0, 1] }, byRow: { on: ["x", "y"] } },
  }),
  plain: new Table({ key: z.tuple([z.int(), z.int()]), row: Row }),
};

type State = typeof state;
type Work = (given: State) => unknown;

/** The test's function for the next call. */
let work: Work;
const newMachine = defineMachine({
  state,
  commands: { run: { run: (given) => work(given) } },
  queries: { read: (given) => work(given as State) },
});

function run(leader: Leader, given: Work): void {
  work = given;
  leader.call("run");
}

/** Two tenants with ten users each. The first two have no token and no expiry. */
function withUsers(test: (users: State["users"]) => void): void {
  const leader = new Leader(newMachine);
  run(leader, ({ users }) => {
    for (const tenant of ["acme", "bolt"]) {
      for (let id = 0; id < 10; id++) {
        users.set([tenant, id], { token: tenant + id, expiry: id });
      }
    }
    users.set(["acme", 0], {});
    users.set(["acme", 1], { expiry: null });
  });
  run(leader, ({ users }) => test(users));
}

describe("A range", () => {
  it("needs a prefix if it is open", () =>
    withUsers((users) => {
      const [index, to] = [users.index("byId"), ["bolt", 3] as const];
      const mistakes = [
        // @ts-expect-error It would include acme
        () => users.deleteRange({ to }),
        // @ts-expect-error It would include acme
        () => index.count({ to }),
        // @ts-expect-error The page would run on into bolt
        () => users.keys({ after: users.first()?.[0] }),
      ];
      for (const mistake of mistakes) {
        assertThrows(mistake, TypeError, "prefix: []");
      }
      assertEquals(index.count({ prefix: [], to }), 13);
      assertEquals(index.count({ prefix: ["bolt"], to }), 3);
      assertEquals(users.deleteRange({ prefix: ["bolt"], to }), 3);
    }));

  it("matches no missing value", () =>
    withUsers((users) => {
      const byExpiry = users.index("byExpiry");
      assertEquals(users.index("byToken").get(undefined), undefined);
      assertEquals(byExpiry.get(null), undefined);
      assertEquals([...byExpiry.keys({ to: [1] })], [["bolt", 0]]);
      // @ts-expect-error This can never match
      assertEquals(byExpiry.count({ prefix: [undefined] }), 0);
      assertEquals(
        [...byExpiry.keys({ limit: 2 })],
        [["acme", 0], ["acme", 1]],
      );
    }));

  it("is not deleted if a missing input has widened it", () =>
    withUsers((users) => {
      const range = {
        prefix: ["bolt"],
        from: ["acme", 1],
        to: ["bolt", 3],
      } as const;
      for (const name of ["prefix", "from", "to", "after", "offset", "limit"]) {
        const widened = { ...range, [name]: undefined };
        assertThrows(() => users.deleteRange(widened), TypeError, "missing");
      }
      const unparsed = { prefix: ["bolt"], after: '["bolt",8]' };
      assertThrows(
        () => users.deleteRange(unparsed as never),
        TypeError,
        "array",
      );
      assertEquals(users.size, 20);
    }));

  it("can be counted with the options of its scan", () =>
    withUsers((users) => {
      const range = { prefix: ["acme"], reverse: true } as const;
      for (const rows of [users, users.index("byId")]) {
        assertEquals(rows.count(range), 10);
        assertEquals([...rows.keys({ ...range, offset: 9 })], [["acme", 0]]);
      }
    }));
});

type Key = [number, number];
type Entry = [Key, z.infer<typeof Row>];
type Parts = readonly (number | null | undefined)[];

const small = fc.noBias(fc.nat(3));
const part = fc.noBias(fc.constantFrom(0, 1, 2, 3, null, undefined));
const entry = fc.tuple(
  fc.tuple(small, small),
  fc.tuple(part, part).map(([x, y]) => ({ x, y })),
);
const pair = fc.tuple(small, small);
const bound = fc.oneof(pair, pair, pair, fc.tuple(small), listOf(part, 2));
// With more options at once, most ranges would be empty.
const sometimes = <T>(value: fc.Arbitrary<T>) =>
  fc.noBias(fc.oneof(value, { arbitrary: fc.constant(undefined), weight: 2 }));
const range = fc.record({
  prefix: fc.oneof(
    { arbitrary: fc.constant([]), weight: 3 },
    fc.tuple(small),
    sometimes(bound),
  ),
  from: sometimes(bound),
  to: fc.oneof(bound, sometimes(bound)),
  // The size of the previous page, because tables and indexes have different cursors.
  after: sometimes(fc.integer({ min: 1, max: 6 })),
  reverse: sometimes(fc.boolean()),
  offset: sometimes(small),
  limit: sometimes(fc.nat(6)),
});

type Drawn = typeof range extends fc.Arbitrary<infer T> ? T : never;

/** Compares like SQL's row values. The result is NaN if it is unknown. */
function compare(values: Parts, bound: Parts): number {
  if (bound.some((part) => typeof part !== "number")) return NaN;
  return bound.map((part, at) => (values[at] ?? NaN) - Number(part))
    .find((order) => order !== 0) ?? 0;
}

/** Returns the rows of a range, or `undefined` if it must be refused. */
function select(
  entries: Entry[],
  drawn: Drawn,
  isByRow: boolean,
  isCursor = false,
) {
  const { after = Infinity, from, limit, offset, prefix, reverse, to } = drawn;
  const valuesOf = ([key, { x, y }]: Entry) => isByRow ? [x, y] : key;
  const orderOf = (it: Entry) =>
    [...valuesOf(it), ...it[0]].map((part) => part ?? -1);
  const rows = [...new Map(entries.map((it) => [`${it[0]}`, it])).values()]
    .sort((one, other) => compare(orderOf(one), orderOf(other)));
  if (!prefix && !(from && to) && (from || to)) return undefined;
  const found = rows.filter((row) =>
    (!prefix || compare(valuesOf(row), prefix) === 0) &&
    (!from || compare(valuesOf(row), from) >= 0) &&
    (!to || compare(valuesOf(row), to) < 0)
  );
  if (reverse) found.reverse();
  if (found.length > after) {
    if (!prefix && !from && !isCursor) return undefined;
    found.splice(0, after);
  }
  return found.slice(offset).slice(0, limit);
}

const VIEWS = ["plain", "points", "byKey", "byRow"] as const;
type View = State["plain"];

function viewOf(given: State, name: typeof VIEWS[number]): View {
  const isTable = name === "plain" || name === "points";
  return (isTable ? given[name] : given.points.index(name)) as View;
}

function resolve(view: View, drawn: Drawn): KeyRange<Key> {
  let after: Key | undefined;
  try {
    const previous = { ...drawn, after, offset: 0, limit: drawn.after };
    after = view.page(previous as KeyRange<Key>).next;
  } catch (error) {
    // The caller checks that the range is refused.
    if (!(error instanceof TypeError)) throw error;
  }
  const options = Object.entries({ ...drawn, after });
  return Object.fromEntries(options.filter(([, value]) => value !== undefined));
}

/** A page's limit is at least 1. */
function readPage(view: View, range: KeyRange<Key>): Entry[] {
  return view.page(range.limit === 0 ? { ...range, limit: 1 } : range).entries
    .slice(0, range.limit);
}

/** Each method, and what it returns for the selected rows. */
const READS: [
  (view: View, range: KeyRange<Key>) => unknown,
  (rows: Entry[]) => unknown,
][] = [
  [(it, range) => it.count(range), (rows) => rows.length],
  [(it, range) => it.first(range), (rows) => rows[0]],
  [(it, range) => it.last(range), (rows) => rows.at(-1)],
  [(it, range) => [...it.keys(range)], (rows) => rows.map(([key]) => key)],
  [(it, range) => [...it.values(range)], (rows) => rows.map(([, row]) => row)],
  [(it, range) => [...it.entries(range)], (rows) => rows],
  [readPage, (rows) => rows],
];

function put({ plain, points }: State, entries: Entry[]): void {
  for (const [key, row] of entries) {
    for (const table of [plain, points]) table.set(key, { ...row });
  }
}

function assertReads(given: State, entries: Entry[], drawn: Drawn): void {
  for (const name of VIEWS) {
    const view = viewOf(given, name);
    const range = resolve(view, drawn);
    for (const [read, expect] of READS) {
      const isCursor = name.startsWith("by") || read === readPage;
      const rows = select(entries, drawn, name === "byRow", isCursor);
      if (rows) {
        assertEquals(read(view, range), expect(rows), `${name}: ${read}`);
      } else assertThrows(() => read(view, range), TypeError, "prefix: []");
    }
  }
}

describe("Any range", () => {
  const stored = fc.array(entry, { minLength: 10, maxLength: 30 });

  it("selects the rows of a model, in every method of a table and an index", async () => {
    await property(
      fc.property(stored, listOf(entry, 4), range, (old, added, drawn) => {
        const leader = new Leader(newMachine);
        run(leader, (given) => put(given, old));
        work = (given) => assertReads(given, old, drawn);
        leader.ask("read");
        const entries = [...old, ...added];
        const rows = select(entries, drawn, false);
        let left = entries;
        run(leader, (given) => {
          put(given, added);
          assertReads(given, entries, drawn);
          const range = resolve(given.plain, drawn);
          const parts = [range.prefix, range.from, range.to, range.after]
            .flatMap((bound): Parts => bound ?? []);
          const isBounded = parts.length > 0 && parts.every(Number.isInteger);
          for (const table of [given.plain, given.points]) {
            if (rows && isBounded) {
              assertEquals(table.deleteRange(range), rows.length);
              left = left.filter(([key]) =>
                !rows.some(([it]) => isSame(it, key))
              );
            } else assertThrows(() => table.deleteRange(range), TypeError);
          }
        });
        work = (given) => assertReads(given, left, {} as Drawn);
        leader.ask("read");
      }),
      400,
    );
  });

  it("counts its offset and limit across rows with missing values", () => {
    const entries = [0, 1].flatMap((x) =>
      [null, 0, 1].map((y, id): Entry => [[x, id], { x, y }])
    );
    run(new Leader(newMachine), (given) => {
      put(given, entries);
      for (const reverse of [false, true]) {
        for (const offset of [0, 1, 2, 3, 4]) {
          const drawn = { from: [0], to: [1, 2], reverse, offset, limit: 3 };
          assertReads(given, entries, drawn as Drawn);
        }
      }
    });
  });

  it("wakes a live query whose result changes", async () => {
    await property(
      fc.property(stored, entry, range, (old, changed, drawn) => {
        const leader = new Leader(newMachine);
        run(leader, (given) => put(given, old));
        const checks = VIEWS.flatMap((name) => {
          work = (given) => resolve(viewOf(given, name), drawn);
          const range = {
            prefix: [] as const,
            ...leader.ask("read") as object,
          };
          return READS.map(([read]) => {
            let isWoken = false;
            const ask = (subscriber?: { wake(): void }) => {
              work = (given) => read(viewOf(given, name), range);
              return leader.machine.query({ name: "read", subscriber });
            };
            const before = ask({ wake: () => isWoken = true });
            return () =>
              assert(isWoken || isSame(ask(), before), `${name}: ${read}`);
          });
        });
        run(leader, (given) => {
          given.plain.delete(changed[0]);
          if (!given.points.delete(changed[0])) put(given, [changed]);
        });
        for (const check of checks) check();
      }),
      300,
    );
  });
});
