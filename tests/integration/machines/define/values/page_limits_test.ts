/** `page()` is full or fails. With `allowPartial`, it ends early if it has to. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import { connect } from "../../../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../../../src/testing/mod.ts";
import {
  property,
  SEED,
} from "../../../../support/core/properties/property.ts";
import { Leader } from "../../../../support/machines/define/support.ts";
import { present } from "../../../../support/present.ts";

type Row = { rank: number; body: unknown; seen?: boolean };
type Entry = [key: number, row: Row];
type Scan = { isIndex?: boolean; reverse?: boolean; limit?: number };

const state = {
  rows: new Table({
    key: z.int(),
    row: z.object({ rank: z.int(), body: z.unknown() }),
    indexes: { byRank: { on: ["rank"] } },
  }),
};
type Rows = Table<number, Row, { byRank: { on: ["rank"] } }>;

/** The test's function for the next call. */
let work: (rows: Rows) => unknown;
const run = ({ rows }: { rows: unknown }) => work(rows as Rows);
const handlers = { state, commands: { run: { run } }, queries: { read: run } };
const newMachine = defineMachine(handlers);

const PARTIAL = { allowPartial: true } as const;

function readPage(rows: Rows, { isIndex, ...range }: Scan, after?: unknown) {
  return isIndex
    ? rows.index("byRank").page({
      ...PARTIAL,
      ...range,
      after: after as string,
    })
    : rows.page({ ...PARTIAL, ...range, after: after as number });
}

/** The index has the reverse order of the keys. */
const store = (key: number, body: unknown) => (rows: Rows) =>
  rows.set(key, { rank: 0 - key, body });

function listKeys(count: number, { isIndex, reverse }: Scan): number[] {
  const keys = Array.from({ length: count }, (_, key) => key);
  return !isIndex === !reverse ? keys : keys.reverse();
}

function startWith(bodies: readonly unknown[], rowsPerCall = 1): Leader {
  const leader = new Leader(newMachine);
  leader.maxBytes = 8 << 20;
  for (let from = 0; from < bodies.length; from += rowsPerCall) {
    work = (rows) =>
      bodies.slice(from, from + rowsPerCall)
        .forEach((body, at) => store(from + at, body)(rows));
    leader.call("run");
  }
  return leader;
}

const text = (length: number) => "x".repeat(length);
const sized = (max: number) => fc.noBias(fc.integer({ min: 0, max }));
const body = fc.oneof(
  sized(100).map(text),
  sized(3_000_000).map((length) => new Uint8Array(length)),
  sized(500_000).map((length) => "語".repeat(length)),
  sized(30_000).map((length) => Array(length).fill(0)),
);
const bodies = fc.array(body, { minLength: 25, maxLength: 35 });
const scan = fc.record({ isIndex: fc.boolean(), reverse: fc.boolean() });

type Result = { entries: Entry[]; next?: unknown };
type Use = (page: Result) => Result;
const wrap: Use = ({ entries, next }) => ({
  entries: entries.map(([key, row]) => [key, { ...row, seen: true }]),
  next,
});
const rewrite: Use = (page) => {
  for (const [, row] of page.entries) row.seen = true;
  return page;
};

describe("A partial page of large rows", () => {
  it("fits in a query and in a command, and a walk returns each row once", async () => {
    await property(
      fc.property(bodies, scan, (bodies, scan) => {
        const leader = startWith(bodies);
        const ways: [Use, () => unknown][] = [
          [(page) => page, () => leader.ask("read")],
          [wrap, () => leader.ask("read")],
          [rewrite, () => leader.call("run")],
        ];
        for (const [use, call] of ways) {
          const keys: number[] = [];
          let after: unknown;
          do {
            work = (rows) => use(readPage(rows, scan, after));
            const { entries, next } = call() as Result;
            assert(entries.length > 0);
            keys.push(...entries.map(([key]) => key));
            after = next;
          } while (after !== undefined);
          assert.deepEqual(keys, listKeys(bodies.length, scan));
        }
      }),
      4,
    );
  });

  it("ends at the same row on a member and through a client", async () => {
    await using cluster = await startTestCluster(newMachine, { size: 1 });
    const member = cluster.member(1);
    const app = rpcApp(member, { expose: ["read"], authorize: () => "ada" });
    const client = connect<typeof newMachine>("http://member", {
      fetch: async (url, init) => await app.request(url, init),
    });
    const stored = await fc.sample(body, { seed: SEED, numRuns: 40 });
    for (const [key, body] of stored.entries()) {
      work = store(key, body);
      await member.commands.run();
    }
    const keys: number[] = [];
    let after: unknown;
    do {
      work = (rows) => readPage(rows, { isIndex: true }, after);
      const page = await member.queries.read() as Result;
      assert.deepEqual(await client.queries.read(), page);
      assert(page.entries.length < stored.length);
      keys.push(...page.entries.map(([key]) => key));
      after = page.next;
    } while (after !== undefined);
    assert.deepEqual(keys, listKeys(stored.length, { isIndex: true }));
  });

  it("leaves room for more pages, and alone causes no warning", () => {
    for (const body of [text(600_000), Array(5_000).fill(0)]) {
      const leader = startWith(Array(32).fill(body));
      work = (rows) => rows.page(PARTIAL);
      leader.ask("read");
      assert.deepEqual(leader.problems, []);
      work = (rows) => Array.from({ length: 5 }, () => rows.page(PARTIAL));
      assert.equal((leader.ask("read") as Result[]).length, 5);
    }
  });

  it("takes only what earlier work has left", () => {
    const leader = startWith(Array(40).fill(Array(1_000).fill(0)));
    work = (rows) => {
      for (let count = 0; count < 210_000; count++) rows.has(-1);
      return rows.page(PARTIAL);
    };
    assert.notEqual((leader.ask("read") as Result).next, undefined);
  });

  it("has one row if that is as large as an entry allows", () => {
    const leader = startWith(Array(3).fill(new Uint8Array(8_300_000)));
    work = (rows) => rows.page(PARTIAL);
    for (const page of [leader.ask("read"), leader.call("run")] as Result[]) {
      assert.deepEqual([page.entries.length, page.next], [1, 0]);
    }
  });

  it("measures rows as a migration or the command has changed them", async () => {
    const leader = startWith(Array(30).fill(""));
    work = (rows) => {
      for (const row of rows.values()) row.body = text(600_000);
      const { next } = rows.page(PARTIAL);
      // Until the handler returns, a row need not be plain data.
      for (const row of rows.values()) row.body = () => {};
      assert.equal(rows.page(PARTIAL).entries.length, 30);
      for (const row of rows.values()) row.body = "";
      return next;
    };
    assert.equal(leader.call("run"), 5);
    await leader.restart(defineMachine({
      ...handlers,
      version: 2,
      migrations: { 2: { rows: (row: Row) => ({ ...row, body: text(6e5) }) } },
    }));
    assert.equal(leader.check(), undefined);
    work = (rows) => rows.page(PARTIAL);
    assert.equal((leader.ask("read") as Result).next, 11);
    assert.equal((leader.call("run") as Result).next, 5);
    // Reading a converted row does not write it.
    work = (rows) => void rows.page(PARTIAL);
    leader.call("run");
    assert(present(leader.log.at(-1)).length < 1_000);
  });

  it("wakes a live query for the row that did not fit, but for no later one", () => {
    for (const scan of [{}, { isIndex: true, reverse: true }]) {
      const leader = startWith(Array(4).fill(text(3_000_000)));
      let isWoken = false;
      const subscriber = { wake: () => isWoken = true };
      work = (rows) => assert.equal(readPage(rows, scan).entries.length, 2);
      leader.machine.query({ name: "read", subscriber });
      for (const key of [3, 2]) {
        work = store(key, "");
        leader.call("run");
        assert.equal(isWoken, key === 2);
      }
    }
  });
});

describe("A partial page of ordinary rows", () => {
  const leader = startWith(Array(1_500).fill([text(1_000), 1, 2, 3]), 500);

  it("is full", () => {
    work = (rows) =>
      rewrite(rows.page({ ...PARTIAL, limit: 1_000 })).entries.length;
    assert.equal(leader.call("run"), 1_000);
    work = (rows) => rows.page(PARTIAL).entries.length;
    assert.equal(leader.ask("read"), 1_500);
  });

  it("is full after more pages than the call could return", () => {
    work = (rows) => {
      for (let count = 0; count < 600; count++) {
        assert.equal(rows.page({ ...PARTIAL, limit: 20 }).entries.length, 20);
      }
    };
    leader.ask("read");
    leader.call("run");
  });
});

describe("A page without allowPartial", () => {
  const viewOf = (rows: Rows, { isIndex }: Scan) =>
    isIndex ? rows.index("byRank") : rows;
  const keysOf = (page: unknown) =>
    (page as Result).entries.map(([key]) => key);

  it("has `limit` rows or all that remain, or fails where `entries` does", async () => {
    const cut = fc.record({ offset: fc.nat(9), limit: fc.nat(39) });
    await property(
      fc.property(bodies, scan, cut, (bodies, scan, { offset, limit }) => {
        const leader = startWith(bodies);
        const range = {
          reverse: scan.reverse,
          offset,
          limit: limit || undefined,
        };
        const rest = listKeys(bodies.length, scan).slice(offset);
        const keys = rest.slice(0, range.limit);
        for (
          const call of [() => leader.ask("read"), () => leader.call("run")]
        ) {
          work = (rows) => viewOf(rows, scan).page(range);
          let page: Result;
          try {
            page = call() as Result;
          } catch (error) {
            assert.match(String(error), /allowPartial/);
            work = (rows) => [...viewOf(rows, scan).entries(range)];
            assert.throws(call, { code: "tooLarge" });
            continue;
          }
          assert.deepEqual(keysOf(page), keys);
          assert.equal(page.next !== undefined, keys.length < rest.length);
        }
      }),
      6,
    );
  });

  it("lets an export read 6,000 rows of 20 columns by offset", () => {
    const leader = startWith(Array(6_000).fill(Array(20).fill("cell")), 1_000);
    const keys = [0, 3_000].flatMap((offset) => {
      work = (rows) => rows.page({ offset, limit: 3_000 });
      return keysOf(leader.ask("read"));
    });
    assert.deepEqual(keys, listKeys(6_000, {}));
  });

  it("suggests allowPartial at each limit of a call", () => {
    const refusal = { code: "tooLarge", message: /allowPartial: true/ };
    for (const body of [text(1e6), Array(3_000).fill(0), Array(2e4).fill(0)]) {
      const leader = startWith(Array(20).fill(body));
      work = (rows) => rows.page();
      assert.throws(() => leader.call("run"), refusal);
      work = (rows) => Array(3).fill(rows.page());
      assert.throws(() => leader.ask("read"), refusal);
    }
    const leader = startWith(Array(20).fill(text(1e6)));
    work = (rows) => void rewrite(rows.page());
    assert.throws(() => leader.call("run"), refusal);
  });

  it("is the only kind that takes an offset, and other scans are never partial", () => {
    const leader = startWith([""]);
    work = (rows) => {
      for (const view of [rows, rows.index("byRank")]) {
        // @ts-expect-error The types also forbid `offset` with `allowPartial`.
        assert.throws(() => view.page({ ...PARTIAL, offset: 0 }), /excludes/);
        assert.throws(() => view.entries(PARTIAL as never), /no option/);
        assert.deepEqual(
          keysOf(view.page({ allowPartial: false, offset: 1 })),
          [],
        );
      }
    };
    leader.ask("read");
  });
});
