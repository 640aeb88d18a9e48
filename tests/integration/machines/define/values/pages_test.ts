/** `page()` returns the rows of a sorted model, and behaves like a plain value. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { inspect, isDeepStrictEqual } from "node:util";
import * as fc from "fast-check";
import * as z from "zod";
import { defineMachine, type Page, Table } from "../../../../../mod.ts";
import { decodeOwnCbor, encodeCbor } from "../../../../../src/codec/cbor.ts";
import { measureCbor } from "../../../../../src/codec/cbor_scan.ts";
import { SizeMeter } from "../../../../../src/codec/value_size.ts";
import { unwrapReply } from "../../../../../src/contracts/named_calls.ts";
import { property } from "../../../../support/core/properties/property.ts";
import { Leader } from "../../../../support/machines/define/support.ts";

type Row = { rank: number; extra?: unknown };
type Entry = [key: number, row: Row];
type AnyPage = Page<number, Row, unknown>;

const state = {
  rows: new Table({
    key: z.int(),
    row: z.object({ rank: z.int(), extra: z.unknown().optional() }),
    indexes: { byRank: { on: ["rank"] } },
  }),
};
type Rows = typeof state.rows;
type Work = (rows: Rows) => unknown;

/** The test's function for the next call. */
let work: Work;
const handlers = {
  state,
  commands: { run: { run: ({ rows }: typeof state) => work(rows) } },
  queries: { read: ({ rows }: { rows: unknown }) => work(rows as Rows) },
};
const newMachine = defineMachine(handlers);
const negate = (row: Row) => ({ ...row, rank: 0 - row.rank });
const newMigrated = defineMachine({
  ...handlers,
  version: 2,
  migrations: { 2: { rows: negate } },
});

/** Every way in which a handler's value reaches a caller. */
const CALLS = {
  command: (leader: Leader) => leader.call("run"),
  local: (leader: Leader) => leader.ask("read"),
  remote: (leader: Leader) => decodeOwnCbor(askAsCbor(leader)),
};

function askAsCbor({ machine }: Leader): Uint8Array {
  const reply = machine.query({ name: "read", wantsCbor: true });
  return unwrapReply(reply) as Uint8Array;
}

function startWith(entries: readonly Entry[]): Leader {
  const leader = new Leader(newMachine);
  work = (rows) => entries.forEach(([key, row]) => rows.set(key, row));
  leader.call("run");
  return leader;
}

const small = fc.integer({ min: -6, max: 6 });
const extra = fc.anything({
  key: fc.constantFrom("a", "b", "1", "é"),
  maxDepth: 2,
  withBigInt: true,
  withMap: true,
  withSet: true,
  values: [
    fc.double(),
    fc.string({ unit: "binary" }),
    fc.constantFrom(null, undefined, true, "\ud800", new Date(1)),
    fc.uint8Array(),
  ],
})
  // Bun's deep equality fails on a map with two structurally equal keys.
  .filter((value) => isDeepStrictEqual(value, structuredClone(value)));
const entry = fc.tuple(small, small.map((rank): Row => ({ rank })));
const entries = fc.array(entry, { maxLength: 20 });
const scan = fc.record({
  isIndex: fc.boolean(),
  reverse: fc.boolean(),
  limit: fc.integer({ min: 1, max: 5 }),
  from: small.map((bound) => bound - 3),
  to: small.map((bound) => bound + 3),
});
type Scan = typeof scan extends fc.Arbitrary<infer T> ? T : never;

function readPage(rows: Rows, given: Scan, after: unknown): AnyPage {
  const { from, isIndex, to, ...range } = given;
  return isIndex
    ? rows.index("byRank")
      .page({ ...range, from: [from], to: [to], after: after as string })
    : rows.page({ ...range, from, to, after: after as number });
}

/** Returns the entries of the model that follow `last`. */
function listRest(model: Map<number, Row>, given: Scan, last?: Entry): Entry[] {
  const valueOf = ([key, { rank }]: Entry) => given.isIndex ? rank : key;
  const compare = (a: Entry, b: Entry) =>
    (valueOf(a) - valueOf(b) || a[0] - b[0]) * (given.reverse ? -1 : 1);
  return [...model].sort(compare).filter((one) =>
    valueOf(one) >= given.from && valueOf(one) < given.to &&
    (last === undefined || compare(one, last) > 0)
  );
}

function assertPage(page: AnyPage, rest: Entry[], { limit }: Scan): void {
  assert.deepEqual(page.entries, rest.slice(0, limit));
  const names = rest.length > limit ? ["entries", "next"] : ["entries"];
  assert.deepEqual(Object.keys(page), names);
}

describe("page()", () => {
  it("follows a model to the end of a range, while commands edit the rows", async () => {
    const edit = fc.tuple(fc.constantFrom("set", "delete", "inPlace"), entry);
    const steps = fc.array(fc.tuple(
      fc.array(edit, { maxLength: 3 }),
      fc.constantFrom("command", "local", "remote"),
    ));
    await property(
      fc.property(entries, scan, steps, (stored, given, steps) => {
        const leader = startWith(stored);
        const model = new Map(stored);
        let after: unknown;
        let last: Entry | undefined;
        for (const [edits, way] of steps) {
          work = (rows) => {
            for (const [type, [key, { rank }]] of edits) {
              if (type === "set") rows.set(key, { rank });
              else if (type === "delete") rows.delete(key);
              else Object.assign(rows.get(key) ?? {}, { rank });
            }
            return readPage(rows, given, after);
          };
          let page = leader.call("run") as AnyPage;
          for (const [type, [key, { rank }]] of edits) {
            if (type === "delete") model.delete(key);
            else if (type === "set" || model.has(key)) model.set(key, { rank });
          }
          work = (rows) => readPage(rows, given, after);
          if (way !== "command") page = CALLS[way](leader) as AnyPage;
          assertPage(page, listRest(model, given, last), given);
          after = page.next;
          last = after === undefined ? undefined : page.entries.at(-1);
        }
      }),
      300,
    );
  });

  it("returns migrated rows before and after they are rewritten", () =>
    fc.assert(
      fc.property(entries, scan, small, async (stored, given, key) => {
        const leader = startWith(stored);
        await leader.restart(newMigrated);
        assert.equal(leader.check(), undefined);
        const model = new Map(stored.map(([key, row]) => [key, negate(row)]));
        const assertPages = () => {
          work = (rows) => readPage(rows, given, undefined);
          for (const call of [CALLS.local, CALLS.remote]) {
            assertPage(call(leader) as AnyPage, listRest(model, given), given);
          }
        };
        assertPages();
        leader.runDue();
        work = (rows) => rows.set(key, { rank: 1 });
        leader.call("run");
        model.set(key, { rank: 1 });
        assertPages();
        leader.runAllDue();
        assertPages();
      }),
      { numRuns: 50 },
    ));

  it("lets a command edit its rows in place", () => {
    const leader = startWith([[1, { rank: 1 }], [2, { rank: 2 }]]);
    work = (rows) => {
      for (const [, row] of rows.page({ limit: 1 }).entries) row.rank = 5;
    };
    leader.call("run");
    work = (rows) => [...rows.index("byRank").keys()];
    assert.deepEqual(leader.ask("read"), [2, 1]);
  });

  it("refuses a limit of 0, with which a loop would never advance", () => {
    const leader = startWith([]);
    work = (rows) => assert.throws(() => rows.page({ limit: 0 }), RangeError);
    leader.ask("read");
  });

  it("wakes a live query whenever the page or its `next` changes", async () => {
    await property(
      fc.property(entries, scan, entry, (stored, given, [key, row]) => {
        const leader = startWith(stored);
        const read: Work = (rows) => readPage(rows, given, undefined);
        let isWoken = false;
        const subscriber = { wake: () => isWoken = true };
        work = read;
        const before = leader.machine.query({ name: "read", subscriber });
        work = (rows) =>
          [
            () => rows.set(key, row),
            () => rows.delete(key),
            () => Object.assign(rows.get(key) ?? {}, { extra: 1 }),
          ].at(row.rank % 3)?.();
        leader.call("run");
        work = read;
        if (!isWoken) assert.deepEqual(leader.ask("read"), unwrapReply(before));
      }),
      300,
    );
  });
});

describe("A page", () => {
  const show = (value: unknown) =>
    (Reflect.get(globalThis, "Bun") ?? Reflect.get(globalThis, "Deno") ??
      { inspect }).inspect(value);
  const after = (edit: (page: AnyPage) => unknown) => (page: AnyPage) => {
    edit(page);
    return page;
  };
  const USES: ((page: AnyPage) => unknown)[] = [
    (page) => page,
    (page) => ({ deep: [new Map([[1, page]]), page], total: 1 }),
    (page) => Array.from({ length: 30 }).reduce((inner) => [inner], page),
    (page) => ({ ...page, more: true }),
    (page) => ({
      page,
      get count() {
        return page.entries.push([0, { rank: 0 }]);
      },
    }),
    (page) => new Proxy(page, {}),
    (page) => structuredClone(page),
    (page) => [Object.is(page.entries, page.entries), Object.keys(page)],
    (page) => show({ page }).replace(/\s/g, ""),
    (page) => Object.freeze(page),
    (page) => Reflect.set(Object.seal(page), "next", 0) ? page : null,
    after((page) => page.entries.pop()),
    after((page) => page.entries.forEach(([, row]) => row.rank++)),
    after((page) => page.entries = []),
    after((page) => Object.assign(page, { next: "other", more: 1 })),
    after((page) => Reflect.deleteProperty(page, "entries")),
    after((page) => Object.defineProperty(page, "entries", { value: 1 })),
    after((page) =>
      assert.throws(() => Object.assign(Object.freeze(page), { entries: [] }))
    ),
  ];

  it("behaves like a plain object with the same entries", async () => {
    const rich = fc.tuple(
      small,
      fc.record({ rank: small, extra }, { noNullPrototype: true }),
    );
    await property(
      fc.property(fc.array(rich, { maxLength: 4 }), (stored) => {
        const leader = startWith(stored);
        const copy = (rows: Rows): AnyPage => {
          const { entries, ...rest } = rows.page({ limit: 3 });
          return { entries, ...rest };
        };
        for (const use of USES) {
          work = (rows) => use(copy(rows));
          const [value, bytes] = [leader.ask("read"), askAsCbor(leader)];
          work = (rows) => use(rows.page({ limit: 3 }));
          assert.deepEqual(leader.ask("read"), value, `${use}`);
          // Live queries compare these.
          assert.deepEqual(askAsCbor(leader), bytes, `${use}`);
        }
        work = (rows) => [...rows];
        const sorted = [...new Map(stored)].sort(([a], [b]) => a - b);
        assert.deepEqual(leader.ask("read"), sorted);
      }),
      60,
    );
  });

  it("keeps its rows after the handler has returned and they have changed", () => {
    const leader = startWith([[1, { rank: 1 }]]);
    let kept: AnyPage | undefined;
    work = (rows) => void (kept = rows.page());
    leader.ask("read");
    for (let rank = 2; rank < 200; rank++) {
      work = (rows) => rows.set(1, { rank });
      leader.call("run");
    }
    assert.deepEqual(kept?.entries, [[1, { rank: 1 }]]);
  });

  it("counts the same values whether or not it is read", async () => {
    await property(
      fc.property(extra, (value) => {
        const meter = new SizeMeter(Infinity, Infinity);
        meter.add(value);
        // A bigint's digits are rounded differently.
        const bigints = inspect(value, { depth: null }).match(/\dn\b/g) ?? [];
        const { values } = measureCbor(encodeCbor(value));
        const error = Math.abs(values - meter.values);
        assert(error <= bigints.length, `off by ${error}`);
      }),
      500,
    );
  });

  it("cannot exceed the limits of an answer by staying unread", () => {
    const extras = [Array(20_000).fill(0), "x".repeat(500_000)];
    for (const extra of extras) {
      const leader = startWith([[1, { rank: 1, extra }]]);
      work = (rows) => Array(200).fill(rows.page());
      for (const call of [CALLS.local, CALLS.remote]) {
        assert.throws(() => call(leader), { code: "tooLarge" });
      }
    }
  });
});
