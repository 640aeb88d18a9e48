/** A page's `next` continues the selection that gave it, and no other. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import * as z from "zod";
import { startTestCluster } from "@balsa/raft/testing";
import {
  defineMachine,
  type Page,
  Table,
  type TableKey,
} from "../../../../../mod.ts";
import { HashPair } from "../../../../../src/codec/hash.ts";
import { addChecksum } from "../../../../../src/machines/define/state/position.ts";
import { CURSOR_KEY } from "../../../../../src/machines/define/state/cursor_key.ts";
import {
  META,
  type Store,
} from "../../../../../src/machines/define/store/store.ts";
import { put } from "../../../../../src/machines/define/store/writes.ts";
import { encodeCbor } from "../../../../../src/codec/cbor.ts";
import {
  listOf,
  property,
} from "../../../../support/core/properties/property.ts";
import {
  accepting,
  hooksOf,
  Leader,
  toStream,
  untyped,
} from "../../../../support/machines/define/support.ts";
import { present } from "../../../../support/present.ts";

type Row = { a?: string | number | boolean | Date | null; b?: string | number };
type Entry = [TableKey, Row];
type AnyPage = Page<TableKey, Row, unknown>;
type On = readonly ("a" | "b" | 0)[];

interface Scan {
  readonly table?: "rows" | "twin";
  readonly index?: string | undefined;
  readonly range: object;
}

const INVALID = { name: "HandlerError", code: "invalidPosition" };

/** The `next` of `FIRST` from a release that did not encrypt it. */
const PLAIN =
  "tsacme~0~n~b~~3j~~1s~~0~~0~~0~~0~~0~~0~~0~tsacme~0~n~b~~3j~~1s~~0~~0~~0~~0~~0~~0~~0~2f00517beed517c8";

function release(on: On = [0, "a"], { isEdited = false } = {}) {
  const newTable = () =>
    new Table({
      key: accepting<[string, number]>(),
      row: isEdited ? z.custom<Row>() : accepting<Row>(),
      indexes: {
        ...isEdited && { added: { on: ["b"] as const } },
        main: { on, unique: isEdited },
        copy: { on },
        single: { on: ["a"] },
        pair: { on: ["a", "b"] },
      },
    });
  const page = {
    input: accepting<Scan>(),
    run(state: object, { index, range, table = "rows" }: Scan): AnyPage {
      const rows = Reflect.get(state, table);
      return (index ? rows.index(index) : rows).page(range);
    },
  };
  return defineMachine({
    state: { rows: newTable(), twin: newTable() },
    version: isEdited ? 2 : 1,
    migrations: isEdited
      ? { 2: { rows: (row: Row) => ({ ...row, b: 1 }) } }
      : {},
    commands: {
      put: {
        input: accepting<Entry[]>(),
        run({ rows, twin }, entries) {
          for (const table of [rows, twin]) {
            for (const [key, row] of entries) table.set(key as never, row);
          }
        },
      },
      remove: {
        input: accepting<[string, number]>(),
        run: ({ rows }, key) => rows.delete(key),
      },
      turn: page,
    },
    queries: { page },
  });
}

const newMachine = release();
const ENTRIES = ["acme", "bolt"].flatMap((tenant) =>
  [0, 1, 2, 3].map((id): Entry => [[tenant, id], { a: id, b: id }])
);
const FIRST = { index: "main", range: { prefix: ["acme"], limit: 2 } };

function startWith(entries: Entry[]): Leader {
  const leader = new Leader(newMachine);
  leader.call("put", entries);
  return leader;
}

const REMOVE_KEY = { type: "delete", table: META, key: CURSOR_KEY } as const;

/** Returns a group whose leaders have not stored a cursor key. */
function startKeyless(entries: Entry[]): Leader {
  const leader = startWith(entries);
  leader.machine.store.write(REMOVE_KEY);
  leader.failOver();
  return leader;
}

function resume(scan: Scan, after: unknown): Scan {
  return { ...scan, range: { ...scan.range, after } };
}

function read(leader: Leader, scan: Scan, after?: unknown): AnyPage {
  return leader.ask("page", resume(scan, after)) as AnyPage;
}

function assertSecond({ entries }: AnyPage): void {
  assert.deepEqual(entries.map(([key]) => key), [["acme", 2], ["acme", 3]]);
}

const text = fc.string({
  unit: fc.constantFrom(..."ab~0\0\x01é\uffff", "\ud800"),
  maxLength: 3,
});
const part = fc.oneof(text, fc.constantFrom(0, 1, -1.5, Infinity));
const key = fc.oneof(part, fc.tuple(part, part), listOf(part, 3));
const value = fc.oneof(part, fc.constantFrom(true, new Date(1), null));
const entry = fc.tuple(
  key,
  fc.record({ a: value, b: part }, { requiredKeys: [] }),
);
const entries = fc.array(entry, { minLength: 8, maxLength: 25 });

describe("The cursor of an index", () => {
  it("is refused by every other selection", () => {
    const leader = startWith(ENTRIES);
    const ranges = [
      {},
      { prefix: ["acme"] },
      { prefix: ["bolt"] },
      { from: ["acme"], to: ["acme", 9] },
      { from: ["bolt"], to: ["bolt", 9] },
    ];
    const scans = (["rows", "twin"] as const).flatMap((table) =>
      ["main", "copy"].flatMap((index) =>
        [false, true].flatMap((reverse) =>
          ranges.map((bounds) => ({
            table,
            index,
            bounds,
            range: { ...bounds, reverse, limit: 1 },
          }))
        )
      )
    );
    for (const source of scans) {
      const { entries: [last], next } = read(leader, source);
      for (const target of scans) {
        const all =
          read(leader, { ...target, range: { ...target.range, limit: 99 } })
            .entries;
        const at = all.findIndex(([key]) => `${key}` === `${last?.[0]}`);
        const isSameList = source.table === target.table &&
          source.index === target.index &&
          source.range.reverse === target.range.reverse &&
          `${source.bounds.prefix}` === `${target.bounds.prefix}`;
        if (isSameList && at >= 0) {
          const { entries } = read(leader, target, next);
          assert.deepEqual(entries, all.slice(at + 1, at + 2));
        } else assert.throws(() => read(leader, target, next), INVALID);
      }
    }
  });

  it("is refused if it is cut short or differs in one character", async () => {
    const unit = fc.constantFrom(..."019afAstz~_-.% \0");
    await property(
      fc.property(entries, unit, (entries, unit) => {
        const leader = startWith(entries);
        const scan = { index: "single", range: { limit: 1 } };
        const { next = "" } = read(leader, scan) as { next?: string };
        assert.equal(encodeURIComponent(next), next);
        for (let at = 0; at <= next.length; at++) {
          const [head, tail] = [next.slice(0, at), next.slice(at)];
          for (
            const after of [
              head,
              tail,
              head + tail.slice(1),
              head + unit + tail,
              head + unit + tail.slice(1),
            ]
          ) {
            if (after === next) continue;
            assert.throws(() => read(leader, scan, after), INVALID);
          }
        }
      }),
      100,
    );
  });

  it("cannot be any other value, even in a range that selects nothing", async () => {
    const leader = startWith(ENTRIES);
    const other = fc.oneof(fc.constantFrom("test", "", null), fc.string(), key);
    const range = fc.constantFrom(
      {},
      { prefix: [null] },
      { from: [2], to: [1] },
    );
    await property(fc.property(other, range, (after, range) => {
      assert.throws(
        () => read(leader, { index: "main", range }, after),
        INVALID,
      );
    }));
  });

  it("cannot be forged to leave the range", () => {
    const leader = startKeyless(ENTRIES);
    const scope = [undefined, "rows.main", [0, "a"], false, "tsacme\0"];
    const forge = (text: string) =>
      read(leader, FIRST, addChecksum(scope, text));
    assert.deepEqual(forge("tsacme~0~"), read(leader, FIRST));
    const other = [...scope.slice(0, -1), "tsbolt\0"];
    const foreign = addChecksum(other, "tsacme~0~");
    assert.throws(() => read(leader, FIRST, foreign), INVALID);
    for (const text of ["", "t", "tsbolt~0~", "~zzzz~", "~".repeat(24_000)]) {
      assert.throws(() => forge(text), INVALID);
    }
  });

  it("is not even hashed if it is longer than any real one", () => {
    const long = (id: number) => "\uffff".repeat(1_996) + id;
    const leader = startKeyless(
      [0, 1].map((id) => [long(id), { a: long(id) }]),
    );
    const scan = { index: "single", range: { limit: 1 } };
    const { next } = read(leader, scan);
    assert.equal(read(leader, scan, next).entries[0]?.[0], long(1));
    const { text } = HashPair.prototype;
    let hashed = 0;
    HashPair.prototype.text = function (given) {
      hashed += given.length;
      return text.call(this, given);
    };
    try {
      assert.throws(() => read(leader, scan, "~0~".repeat(1e6)), INVALID);
    } finally {
      HashPair.prototype.text = text;
    }
    assert.equal(hashed, 0);
  });

  it("keeps its form, because applications store it", () => {
    const leader = startWith(ENTRIES);
    const secret = Uint8Array.from({ length: 64 }, (_, at) => at);
    const value = encodeCbor([secret, []]);
    leader.machine.store.write(put(META, CURSOR_KEY, 1, value));
    assert.equal(
      read(leader, FIRST).next,
      "Jap7yTmPGRQdVXCUQTJ6vKh5zg6YEDBmSYn5g72BZvpPNrFHcLeOzpX9cx8Wu7Dvx5gYLZLrGxc6EO_SrSJ1Wo9_3xshAG4PPRGu1bp1cJNZ7jYmfwyyt_cUTVHGxMg-MAe-_q5k076uV0S5mVOrBafO7X5IN5u10mcR4lciQbVnBgTUVspXSnxSX4O5rwQS",
    );
  });

  it("reveals neither the values nor their type or length", async () => {
    const scan = { index: "single", range: { limit: 1, reverse: true } };
    const secret = fc.oneof(
      fc.emailAddress().filter((it) => it.length < 99),
      value,
    );
    const leader = startWith([[["acme", 0], {}]]);
    const seen = new Map<string, Uint8Array>();
    await property(
      fc.property(secret, (a) => {
        leader.call("put", [[["acme", 1], { a }]]);
        const next = read(leader, scan).next as string;
        assert.equal(next.length, 192);
        seen.set(next, Buffer.from(next, "base64url"));
      }),
      2_000,
    );
    // The entries share their key and padding, but no byte of the cursors stays.
    assert(seen.size > 50);
    for (let at = 0; at < 144; at++) {
      const bytes = new Set(Array.from(seen.values(), (it) => it[at]));
      assert(bytes.size > 25, `byte ${at} has only ${bytes.size} values`);
    }
  });

  it("depends on a secret, and not only on what clients see", () => {
    const [one, other] = [startWith(ENTRIES), startWith(ENTRIES)];
    const { next } = read(one, FIRST);
    assert.throws(() => read(other, FIRST, next), INVALID);
  });

  it("may be plain only for an index that is older than the secret", async () => {
    assert.throws(() => read(startWith(ENTRIES), FIRST, PLAIN), INVALID);
    const scope = [undefined, "rows.added", ["b"], false, "t"];
    const added = { index: "added", range: {} };
    for (const isQueryFirst of [false, true]) {
      const leader = startKeyless(ENTRIES);
      await leader.restart(release([0, "a"], { isEdited: true }));
      assert.equal(leader.check(), undefined);
      if (isQueryFirst) {
        const reply = leader.machine.query({ name: "page", input: FIRST });
        leader.execute(hooksOf(leader.machine).prerequisiteOf(reply) as never);
      }
      assertSecond(leader.call("turn", resume(FIRST, PLAIN)) as AnyPage);
      leader.call("remove", ["acme", 1]);
      assertSecond(read(leader, FIRST, PLAIN));
      assert.throws(
        () => read(leader, added, addChecksum(scope, "t")),
        INVALID,
      );
    }
  });

  it("is agreed on by a group that has only been read since it had no secret", async () => {
    const leader = startKeyless(ENTRIES);
    const follower = startKeyless(ENTRIES);
    const ask = ({ machine }: Leader) => {
      const reply = machine.query({ name: "page", input: FIRST });
      return { reply, request: hooksOf(machine).prerequisiteOf(reply) };
    };
    const { next } = read(follower, FIRST);
    assertSecond(read(follower, FIRST, next));
    // The first request wins.
    for (const { request } of [ask(follower), ask(leader)]) {
      leader.execute(present(request) as never);
    }
    follower.log.push(...leader.log.slice(1));
    for (const member of [leader, follower]) {
      member.apply();
      assert.equal(ask(member).request, undefined);
      assert.equal(read(member, FIRST).next, next);
    }
    await leader.restart(newMachine);
    assert.equal((leader.call("turn", FIRST) as AnyPage).next, next);
  });

  it("is the same on all members of such a group, also in a live query", async () => {
    const stores: Store[] = [];
    await using cluster = await startTestCluster(() => {
      const machine = newMachine();
      stores.push(untyped(() => machine).store);
      return machine;
    });
    await cluster.member(1).commands.put(ENTRIES);
    await cluster.advance(1_000);
    for (const store of stores) store.write(REMOVE_KEY);
    // The leader's fork may still hold the key.
    const leader = await cluster.leader();
    await cluster.crash(leader.id);
    await cluster.leader();
    const members = cluster.members.filter(({ id }) => id !== leader.id);
    const pages = await Promise.all(members.flatMap(({ live, queries }) => [
      queries.page(FIRST),
      (async () => {
        for await (const page of live.page(FIRST)) return page;
      })(),
    ]));
    assert.equal(new Set(pages.map((page) => present(page?.next))).size, 1);
    for (const { commands } of members) {
      assertSecond(await commands.turn(resume(FIRST, pages[0]?.next)));
    }
  });

  it("survives its row, and bounds that move", () => {
    const leader = startWith(ENTRIES);
    const until = (end: number) => ({
      ...FIRST,
      range: { ...FIRST.range, to: ["acme", end] },
    });
    const { next } = read(leader, until(3));
    leader.call("remove", ["acme", 1]);
    assertSecond(read(leader, until(4), next));
    assert.throws(() => read(leader, until(1), next), INVALID);
  });

  it("is refused after a release that changes `on`", async () => {
    const leader = startWith(ENTRIES);
    const { next } = read(leader, FIRST);
    for (const on of [[0, "b"], [0], [0, "a", "b"]] as const) {
      await leader.restart(release(on));
      assert.equal(leader.check(), undefined);
      assert.throws(() => read(leader, FIRST, next), INVALID);
    }
  });

  it("is the same on all members, through failovers, an upgrade and a restore", async () => {
    const newEdited = release([0, "a"], { isEdited: true });
    const chunks: Uint8Array[] = [];
    let next: unknown;
    {
      await using cluster = await startTestCluster(newMachine);
      await cluster.member(1).commands.put(ENTRIES);
      ({ next } = await cluster.member(1).commands.turn(FIRST));
      const assertValid = async () => {
        for (const { commands, queries } of cluster.members) {
          assert.equal((await queries.page(FIRST)).next, next);
          assertSecond(await queries.page(resume(FIRST, next)));
          assertSecond(await commands.turn(resume(FIRST, next)));
        }
      };
      await assertValid();
      const leader = await cluster.leader();
      await leader.snapshot();
      await cluster.crash(leader.id);
      await cluster.leader();
      await cluster.restart(leader.id);
      await assertValid();
      for (const id of [1, 2, 3]) {
        await cluster.restart(id, newEdited);
        await cluster.advance(10_000);
        await assertValid();
      }
      for await (const chunk of (await cluster.member(1).backup()).chunks()) {
        chunks.push(chunk.slice());
      }
    }
    await using restored = await startTestCluster(newEdited, {
      backup: toStream(...chunks),
    });
    assertSecond(await restored.member(1).commands.turn(resume(FIRST, next)));
  });

  it("is refused by another group with the same number, machine and rows", async () => {
    let after: unknown;
    for (const isFirst of [true, false]) {
      await using cluster = await startTestCluster(newMachine, { size: 1 });
      const { commands, queries } = cluster.member(1);
      await commands.put(ENTRIES);
      if (isFirst) after = present((await queries.page(FIRST)).next);
      else {
        await assert.rejects(queries.page(resume(FIRST, after)), INVALID);
        await assert.rejects(commands.turn(resume(FIRST, after)), INVALID);
      }
    }
  });
});

describe("The cursor of a table", () => {
  function startTable(
    schema: z.ZodType<TableKey> | undefined,
    keys: TableKey[],
  ) {
    const leader = new Leader(defineMachine({
      state: {
        rows: schema
          ? new Table({ key: schema, row: z.int() })
          : new Table<TableKey, number>(),
      },
      commands: {
        fill: { run: ({ rows }) => keys.forEach((key) => rows.set(key, 0)) },
      },
      queries: {
        page: {
          input: accepting<Scan>(),
          run: ({ rows }, { range }) => rows.page(range),
        },
      },
    }));
    leader.call("fill");
    return leader;
  }

  it("must match the table's key type, with or without a schema", () => {
    const types: [z.ZodType<TableKey>, key: TableKey, bound: TableKey][] = [
      [z.int().positive(), 1, 0],
      [z.string().min(1), "test", ""],
      [z.tuple([z.string(), z.int()]), ["a", 1], ["a"]],
      [z.tuple([z.int(), z.int()]), [1, 1], [1]],
    ];
    for (const [schema, key, bound] of types) {
      for (const given of [schema, undefined]) {
        const leader = startTable(given, [key]);
        assert.equal(read(leader, { range: {} }, bound).entries.length, 1);
        const wrong = types.filter(([other, after]) =>
          given ? other !== schema : Array.isArray(after) !== Array.isArray(key)
        );
        for (const [, after] of wrong) {
          for (const reverse of [false, true]) {
            assert.throws(
              () => read(leader, { range: { reverse } }, after),
              INVALID,
            );
          }
        }
      }
    }
  });

  it("outlives all keys of its type", () => {
    for (const schema of [z.union([z.int(), z.string()]), undefined]) {
      const mixed = startTable(schema, ["a"]);
      assert.deepEqual(read(mixed, { range: {} }, 1).entries, [["a", 0]]);
    }
    const tuples = startTable(undefined, [["a"]]);
    assert.equal(read(tuples, { range: {} }, [1]).entries.length, 1);
    assert.deepEqual(
      read(startTable(undefined, []), { range: {} }, 1).entries,
      [],
    );
  });

  it("must be a key within the range", () => {
    const leader = startWith(ENTRIES);
    const wrong = [["acme", 1], ["crux", 1], '["bolt",1]', null, {}, [
      "bolt",
      "x".repeat(2_000),
    ]];
    for (
      const bounds of [{ prefix: ["bolt"] }, { from: ["bolt"], to: ["c"] }]
    ) {
      for (const reverse of [false, true]) {
        const scan = { range: { ...bounds, reverse } };
        assert.equal(read(leader, scan, ["bolt", 1.5]).entries.length, 2);
        for (const after of wrong) {
          assert.throws(() => read(leader, scan, after), INVALID);
        }
      }
    }
  });
});

describe("The next page", () => {
  it("is allowed whenever the first one is", async () => {
    const bound = fc.oneof(key, listOf(value, 2), fc.constant([]));
    const rarely = fc.option(bound, { freq: 2, nil: undefined });
    const scan = fc.record({
      index: fc.constantFrom(undefined, undefined, "main", "single", "pair"),
      range: fc.oneof(
        fc.record({ reverse: fc.boolean() }),
        fc.record({
          prefix: rarely,
          from: rarely,
          to: rarely,
          reverse: fc.boolean(),
        }),
      ),
    });
    let continued = 0;
    await property(
      fc.property(
        entries,
        listOf(scan, 20),
        fc.nat(2),
        (entries, scans, more) => {
          const leader = startWith(entries);
          for (const scan of scans) {
            const whole = leader.machine.query({ name: "page", input: scan });
            if (whole.error) continue;
            const paged = {
              ...scan,
              range: { ...scan.range, limit: 1 + more },
            };
            let page = read(leader, paged);
            const found = page.entries;
            for (; page.next !== undefined; continued++) {
              page = read(leader, paged, page.next);
              found.push(...page.entries);
            }
            assert.deepEqual(found, (whole.value as AnyPage).entries);
          }
        },
      ),
      500,
    );
    assert(continued > 100);
  });

  it("needs no prefix in its types", () => {
    const newUsers = defineMachine({
      state: {
        users: new Table({
          key: z.tuple([z.string(), z.int()]),
          row: z.object({ age: z.int() }),
          indexes: { byAge: { on: [0, "age"] } },
        }),
      },
      commands: {},
      queries: {
        check({ users }) {
          const index = users.index("byAge");
          users.page({ after: users.page({ limit: 1 }).next, limit: 1 });
          index.page({ after: index.page({ limit: 1 }).next, limit: 1 });
          // @ts-expect-error An open bound still needs one
          assert.throws(() => users.page({ to: ["a", 1] }), TypeError);
          // @ts-expect-error An open bound still needs one
          assert.throws(() => index.page({ from: ["a", 1] }), TypeError);
        },
      },
    });
    new Leader(newUsers).ask("check");
  });
});
