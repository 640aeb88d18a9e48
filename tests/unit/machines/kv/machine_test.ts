import type { InternalKvOptions } from "../../../../src/machines/kv/machine.ts";
import { machineWith } from "../../../support/machines/kv/support.ts";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertStrictEquals,
  assertThrows,
} from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  KV_LIMITS,
  type KvCommand,
  type KvExpectation,
  type KvItem,
  KvMachine,
  type KvOperation,
  type KvResult,
  lockKey,
} from "../../../../src/machines/kv/mod.ts";
import type { KvList } from "../../../../src/machines/kv/queries.ts";
import { MachineRunner } from "../../../../src/rsm/machine_runner.ts";
import { machineCases } from "../../../../src/testing/mod.ts";
import {
  commandEntry,
  inChunks,
  metaAt,
  readAll,
  utf8,
} from "../../../support/rsm/support.ts";
import { refOf } from "../../../support/rsm/runner_support.ts";
import { below, seededRandom } from "../../../support/random.ts";
import { assertMentions } from "../../../support/messages.ts";

const SHARING: InternalKvOptions = { shareValues: true };

const any: KvExpectation = { type: "any" };
const absent: KvExpectation = { type: "absent" };
const present: KvExpectation = { type: "present" };

function at(revision: number): KvExpectation {
  return { type: "revision", revision };
}

function put(key: string, text: string, expect?: KvExpectation): KvCommand {
  return { type: "put", key, value: utf8(text), expect };
}

function remove(key: string, expect?: KvExpectation): KvCommand {
  return { type: "delete", key, expect };
}

function run(machine: KvMachine, ...commands: KvCommand[]): KvResult[] {
  return machine.apply(
    commands.map((command, index) => ({ index: index + 1, term: 1, command })),
  );
}

function get(machine: KvMachine, key: string): KvItem | null {
  const answer = machine.query({ type: "get", key });
  assert(answer.type === "get");
  return answer.item;
}

function list(machine: KvMachine, query: Omit<KvList, "type"> = {}) {
  const answer = machine.query({ type: "list", ...query });
  assert(answer.type === "list");
  return answer;
}

function keys(machine: KvMachine, query: Omit<KvList, "type"> = {}): string[] {
  return list(machine, query).items.map(({ key }) => key);
}

describe("KvMachine with the option history", () => {
  it("keeps as much history as the leader does", () => {
    const leader = new KvMachine({ history: 1 });
    const follower = new KvMachine({ history: 100 });
    const commands = [
      ...leader.dueCommands(0, 1)?.commands ?? [],
      ...["1", "2", "3", "4", "5"].map((text) => put("a", text)),
    ];
    assertEquals(run(leader, ...commands), run(follower, ...commands));
    assertEquals([leader.oldestRevision, follower.oldestRevision], [4, 4]);
    assertEquals(leader.dueCommands(0, 1), undefined);
  });

  it('leaves compaction to clients if it is "manual", and counts the history as data', async () => {
    const machine = machineWith({ history: "manual" });
    const writes = Array.from({ length: 25_000 }, () => put("a", "1"));
    run(machine, ...writes);
    assertEquals(machine.oldestRevision, 0);
    assert(machine.bytes > 3_000_000);
    const copy = new KvMachine();
    await copy.restore(inChunks(await readAll(machine.snapshot())));
    assertEquals(copy.bytes, machine.bytes);
    run(machine, { type: "compact", revision: 25_000 });
    assertEquals(machine.bytes, 102);
  });
});

describe("the command identify", () => {
  const identify = (id: number) => ({ type: "identify", id } as const);

  it("keeps the first id until a restore, and consumes no revision", () => {
    const machine = new KvMachine();
    run(machine, put("a", "1"));
    assertEquals(run(machine, identify(7), identify(8)), [
      identify(7),
      identify(7),
    ]);
    assertEquals(machine.revision, 1);
    machine.skipRevisions(10);
    assertEquals(run(machine, identify(9)), [identify(9)]);
  });

  it("moves a new store to revision 1 without a visible change", () => {
    const machine = new KvMachine();
    run(machine, identify(7));
    assertEquals([machine.revision, machine.oldestRevision], [1, 0]);
    assertEquals([keys(machine), [...machine.changesAfter(0) ?? []]], [[], []]);
  });
});

describe("KvMachine contract", () => {
  const random = seededRandom(11);
  const commands = Array.from({ length: 200 }, (): KvCommand => {
    const key = `${["a", "é", "\uffff", "\u{1f600}"][below(random, 4)]}${
      below(random, 30)
    }`;
    const expect =
      [any, absent, present, at(1 + below(random, 100)), undefined][
        below(random, 5)
      ];
    return below(random, 4) === 0
      ? remove(key, expect)
      : put(key, "x".repeat(below(random, 300)), expect);
  });
  const cases = machineCases({
    create: () => new KvMachine(),
    commands,
    queries: [
      { type: "list", limit: 1_000, maxBytes: 16 * 1024 * 1024 },
      { type: "list", prefix: "é", limit: 3 },
      { type: "get", key: "a1" },
    ],
  });
  for (const { name, run } of cases) {
    it(name, run);
  }
});

describe("KvMachine transactions", () => {
  it("change nothing if they would return more than 4 MiB", () => {
    const machine = new KvMachine();
    const value = new Uint8Array(1 << 20);
    const get: KvOperation = { type: "get", key: "a" };
    const reads = Array<KvOperation>(KV_LIMITS.maxTxnResultBytes / value.length)
      .fill(get);
    const txn = (...then: KvOperation[]): KvCommand => ({ type: "txn", then });
    const write: KvOperation = { type: "put", key: "a", value };
    const remove: KvOperation = { type: "delete", key: "a" };
    const results = run(
      machine,
      txn(write, ...reads),
      txn(remove, ...reads, get),
      txn(...reads, remove, get),
      txn(...reads, write),
      txn(...reads, write, get),
    );
    assertEquals(results.map(({ type }) => type), [
      "txn",
      "txn",
      "txn",
      "txn",
      "tooLarge",
    ]);
    assertEquals(results.at(-1), { type: "tooLarge", bytes: 5 << 20 });
    assertEquals(machine.revision, 3);
  });
});

describe("KvMachine revisions", () => {
  it("increase with every change, but not with the removal of a missing key", () => {
    const machine = new KvMachine();
    assertEquals(
      run(
        machine,
        put("a", "1"),
        put("b", "1"),
        put("a", "2"),
        remove("a"),
        remove("a"),
        remove("never"),
        put("c", "1"),
      ),
      [
        { type: "put", revision: 1 },
        { type: "put", revision: 2 },
        { type: "put", revision: 3 },
        { type: "delete", revision: 4, deleted: true },
        { type: "delete", revision: 4, deleted: false },
        { type: "delete", revision: 4, deleted: false },
        { type: "put", revision: 5 },
      ],
    );
    assertEquals(machine.revision, 5);
    assertEquals(machine.size, 2);
    assertEquals(get(machine, "b")?.revision, 2);
    assertEquals(get(machine, "c")?.revision, 5);
    assertEquals(get(machine, "a"), null);
  });

  it("do not increase if an expectation does not hold", () => {
    const machine = new KvMachine();
    const conflict = (revision: number): KvResult => ({
      type: "conflict",
      revision,
    });
    assertEquals(
      run(
        machine,
        put("a", "1", at(1)),
        put("a", "1", present),
        remove("a", present),
        remove("a", at(1)),
        put("a", "1", absent),
        put("a", "2", absent),
        remove("a", absent),
        put("a", "2", at(2)),
        put("a", "2", at(1)),
        put("a", "3", present),
        remove("a", at(1)),
        remove("a", at(3)),
        remove("a", absent),
        put("a", "4", any),
      ),
      [
        conflict(0),
        conflict(0),
        conflict(0),
        conflict(0),
        { type: "put", revision: 1 },
        conflict(1),
        conflict(1),
        conflict(1),
        { type: "put", revision: 2 },
        { type: "put", revision: 3 },
        conflict(3),
        { type: "delete", revision: 4, deleted: true },
        { type: "delete", revision: 4, deleted: false },
        { type: "put", revision: 5 },
      ],
    );
    assertEquals(get(machine, "a")?.value, utf8("4"));
  });
});

describe("KvMachine get", () => {
  it("returns copies that readers may change (H121)", () => {
    const machine = new KvMachine();
    run(machine, put("a", "value"));
    const checksum = machine.checksum();
    get(machine, "a")?.value.fill(0);
    list(machine).items[0]?.value.fill(0);
    assertEquals(get(machine, "a")?.value, utf8("value"));
    assertEquals(machine.checksum(), checksum);
  });

  it("returns copies from ranges too, including historical values (H121)", () => {
    const machine = machineWith({ history: 10 });
    run(machine, put("a", "value"));
    const all = { key: "a", end: "b" };
    const answer = machine.query({ type: "range", ...all });
    const [result] = run(machine, {
      type: "txn",
      then: [{ type: "range", ...all }, { type: "deleteRange", ...all }],
    });
    assert(answer.type === "range" && result?.type === "txn");
    const [read, deleted] = result.results;
    assert(read?.type === "range" && deleted?.type === "deleteRange");
    const items = [...answer.items, ...read.items, ...deleted.removed];
    assertEquals(items.length, 3);
    for (const { value } of items) value.fill(0);
    const past = machine.query({ type: "get", key: "a", revision: 1 });
    assert(past.type === "get");
    assertEquals(past.item?.value, utf8("value"));
  });

  it("returns the stored bytes without copying if shareValues is set", () => {
    const machine = new KvMachine(SHARING);
    const value = utf8("value");
    const command = { type: "put", key: "a", value } as const;
    const read = { type: "txn", then: [{ type: "get", key: "a" }] } as const;
    const [, result] = run(machine, command, read);
    const [change] = machine.changesAfter(0) ?? [];
    const found = [
      get(machine, "a"),
      list(machine).items[0],
      result?.type === "txn" && result.results[0]?.type === "get"
        ? result.results[0].item
        : null,
      change?.changes[0]?.type === "put" ? change.changes[0].item : null,
    ];
    for (const item of found) {
      assertEquals(item?.value, value);
      assertStrictEquals(item?.value.buffer, found[0]?.value.buffer);
    }
  });

  it("distinguishes empty values and keys like __proto__ from missing keys (H133)", () => {
    const machine = new KvMachine();
    for (const key of ["__proto__", "constructor", "toString", "\u0000"]) {
      assertEquals(get(machine, key), null);
      run(machine, put(key, ""));
      assertEquals(get(machine, key)?.value, new Uint8Array(0));
    }
    assertEquals(machine.size, 4);
    run(machine, remove("__proto__"));
    assertEquals(get(machine, "__proto__"), null);
    assertEquals(machine.size, 3);
  });
});

describe("KvMachine list", () => {
  it("returns keys in the order of their UTF-8 bytes (H127)", () => {
    const machine = new KvMachine();
    const ordered = [
      "\u0000",
      "A",
      "Z",
      "a",
      "a\u0000",
      "ab",
      "b",
      "z",
      "ä",
      "\ud7ff",
      "\ue000",
      "\uffff",
      "\u{10000}",
      "\u{10ffff}",
    ];
    run(machine, ...ordered.slice().reverse().map((key) => put(key, "")));
    assertEquals(keys(machine), ordered);
    for (const [at, key] of ordered.entries()) {
      assertEquals(keys(machine, { after: key }), ordered.slice(at + 1));
    }
  });

  it("returns every key with the prefix exactly once in consecutive pages", () => {
    const machine = new KvMachine();
    const all: string[] = [];
    for (const first of ["a", "b", "\u{1f600}", "\uffff"]) {
      for (let at = 100; at < 400; at++) {
        all.push(`${first}/${at}`);
      }
    }
    run(machine, ...all.map((key) => put(key, key)));
    for (
      const prefix of ["a/", "b", "b/2", "\u{1f600}", "\uffff/39", "", "c"]
    ) {
      const found: string[] = [];
      let after: string | undefined;
      for (let pages = 0; pages < 200; pages++) {
        const page = list(machine, { prefix, after, limit: 7 });
        found.push(...page.items.map(({ key }) => key));
        assert(page.items.length === 7 || page.next === null);
        if (page.next === null) {
          break;
        }
        assertEquals(page.next, found.at(-1));
        after = page.next;
      }
      assertEquals(
        found,
        all.filter((key) => key.startsWith(prefix)).sort(byBytes),
        prefix,
      );
    }
  });

  it("only returns keys with the prefix, whatever value `after` has", () => {
    const machine = new KvMachine();
    run(machine, ...["a", "b1", "b2", "c"].map((key) => put(key, "")));
    assertEquals(keys(machine, { prefix: "b", after: "a" }), ["b1", "b2"]);
    assertEquals(keys(machine, { prefix: "b", after: "b1" }), ["b2"]);
    assertEquals(keys(machine, { prefix: "b", after: "b2" }), []);
    assertEquals(keys(machine, { prefix: "b", after: "c" }), []);
    assertEquals(keys(machine, { prefix: "b1", after: "b1" }), []);
  });

  it("has no next page if the last page is exactly full", () => {
    const machine = new KvMachine();
    run(machine, ...["a", "b", "c", "d"].map((key) => put(key, "")));
    assertEquals(list(machine, { limit: 2 }).next, "b");
    assertEquals(list(machine, { limit: 2, after: "b" }).next, null);
    assertEquals(list(machine, { limit: 4 }).next, null);
    assertEquals(list(new KvMachine()), {
      type: "list",
      items: [],
      next: null,
      revision: 0,
    });
  });

  it("stops before maxBytes, but returns at least one item", () => {
    const machine = new KvMachine();
    for (const key of ["a", "b", "c"]) {
      run(machine, put(key, "x".repeat(99)));
    }
    assertEquals(keys(machine, { maxBytes: 300 }), ["a", "b", "c"]);
    assertEquals(keys(machine, { maxBytes: 299 }), ["a", "b"]);
    assertEquals(keys(machine, { maxBytes: 200, after: "a" }), ["b", "c"]);
    assertEquals(keys(machine, { maxBytes: 1 }), ["a"]);
    assertEquals(list(machine, { maxBytes: 1 }).next, "a");
    assertEquals(list(machine, { maxBytes: 1, after: "b" }).next, null);
    run(machine, put("é", ""));
    assertEquals(keys(machine, { maxBytes: 102, after: "b" }), ["c", "é"]);
    assertEquals(keys(machine, { maxBytes: 101, after: "b" }), ["c"]);
  });

  it("returns `limit` items or all that remain, or fails", () => {
    const machine = new KvMachine();
    const all = Array.from({ length: 20 }, (_, at) => `${at + 10}`);
    for (const key of all) run(machine, put(key, "x".repeat(1_000_000)));
    for (const limit of [1, 2, 16]) {
      assertEquals(keys(machine, { limit }), all.slice(0, limit));
    }
    assertEquals(keys(machine, { limit: 100, after: "13" }), all.slice(4));
    const tooMany = () => list(machine, { limit: 17 });
    assertEquals(assertThrows(tooMany, RaftError, "maxBytes").code, "tooLarge");
    assertEquals(list(machine, { limit: 17, maxBytes: 3e6 }).next, "11");
  });

  it("returns at most 100 items and 1 MiB by default", () => {
    const machine = new KvMachine();
    for (let at = 0; at < 150; at++) {
      run(machine, put(`${at}`, ""));
    }
    assertEquals(keys(machine).length, 100);
    run(machine, put("!", "x".repeat((1 << 20) - 1)));
    assertEquals(keys(machine), ["!"]);
  });
});

function byBytes(left: string, right: string): number {
  const [a, b] = [Array.from(left), Array.from(right)];
  for (let at = 0; at < Math.min(a.length, b.length); at++) {
    const order = (a[at]?.codePointAt(0) ?? 0) - (b[at]?.codePointAt(0) ?? 0);
    if (order !== 0) {
      return order;
    }
  }
  return a.length - b.length;
}

describe("KvMachine schemas", () => {
  it("reject malformed commands", () => {
    const { command } = new KvMachine();
    const value = new Uint8Array(1);
    const wrong: unknown[] = [
      null,
      "put",
      {},
      { type: "get", key: "a" },
      { type: "put", key: "a" },
      { type: "put", key: "a", value: "text" },
      { type: "put", key: "a", value: [1] },
      { type: "put", key: 1, value },
      { type: "put", key: "", value },
      { type: "put", key: "x".repeat(32_769), value },
      { type: "put", key: "\ud800", value },
      {
        type: "put",
        key: "a",
        value: new Uint8Array(KV_LIMITS.maxValueBytes + 1),
      },
      { type: "put", key: "a", value, extra: 1 },
      { type: "batch", commands: [{ type: "batch", commands: [] }] },
      {
        type: "batch",
        commands: Array(KV_LIMITS.maxBatchCount + 1).fill({
          type: "delete",
          key: "a",
        }),
      },
      { type: "put", key: "a", value, expect: "any" },
      { type: "put", key: "a", value, expect: { type: "revision" } },
      {
        type: "put",
        key: "a",
        value,
        expect: { type: "revision", revision: 0 },
      },
      {
        type: "put",
        key: "a",
        value,
        expect: { type: "revision", revision: 1.5 },
      },
      { type: "put", key: "a", value, expect: { type: "absent", revision: 1 } },
      { type: "delete", key: "a", value },
      { type: "delete" },
      { type: "put", key: lockKey("a"), value },
      { type: "delete", key: lockKey("a") },
      { type: "txn", then: [{ type: "update", key: lockKey("a"), lease: 0 }] },
      {
        type: "txn",
        then: [{ type: "deleteRange", key: lockKey(""), end: null }],
      },
      { type: "txn", then: [{ type: "deleteRange", key: "", end: null }] },
      ...[0, 5n, 2 ** 53, 2n ** 63n].map((lease) => ({ type: "renew", lease })),
    ];
    for (const input of wrong) {
      assertThrows(() => command.parse(input), Error);
    }
    const largest = new Uint8Array(KV_LIMITS.maxValueBytes);
    command.parse({ type: "put", key: "a", value: largest, expect: at(1) });
  });

  it("reject malformed queries", () => {
    const machine = new KvMachine();
    const wrong: unknown[] = [
      null,
      { type: "get" },
      { type: "get", key: "" },
      { type: "get", key: "\udfff" },
      { type: "put", key: "a" },
      { type: "list", limit: 0 },
      { type: "list", limit: 1_001 },
      { type: "list", limit: 1.5 },
      { type: "list", prefix: "\ud800" },
      { type: "list", prefix: "x".repeat(40_000) },
      { type: "list", after: 7 },
      { type: "list", maxBytes: 0 },
      { type: "list", maxBytes: 16 * 1024 * 1024 + 1 },
      { type: "list", more: true },
    ];
    for (const input of wrong) {
      const query = input as { type: "get"; key: string };
      const error = assertThrows(() => machine.query(query), RaftError);
      assertEquals(error.code, "invalidCommand");
    }
  });

  it("describe an invalid query in one line", () => {
    const query = { type: "get", key: "" } as const;
    const error = assertThrows(() => new KvMachine().query(query), RaftError);
    assertMentions(error.message, "key:", 32_768, /^[^\n]*$/);
  });
});

describe("KvMachine under a MachineRunner", () => {
  it("fails on a command from a newer release", () => {
    for (
      const command of [
        { type: "increment", key: "a" },
        { type: "delete", key: "a", expect: { type: "newerThan" } },
      ]
    ) {
      const machine = new KvMachine();
      const late = new MachineRunner({
        command: { parse: (input: unknown) => input },
        apply: () => [],
        query: () => null,
        snapshot: () => machine.snapshot(),
        restore: () => Promise.resolve(),
      });
      const runner = new MachineRunner(machine);
      const entry = commandEntry(1, late.codec.encode(command));
      const error = assertThrows(() => runner.apply([entry]), RaftError);
      assertEquals(error.code, "unsupportedFormat");
    }
  });

  it("frees the memory of replaced values, although values share buffers", () => {
    const machine = machineWith({ history: 10, ...SHARING });
    const random = seededRandom(7);
    const keys = 1_000;
    const value = new Uint8Array(100);
    for (let at = 0; at < 20 * keys; at++) {
      run(machine, { type: "put", key: `${below(random, keys)}`, value });
    }
    const { items } = list(machine, { limit: keys });
    const buffers = new Set(items.map(({ value }) => value.buffer));
    let bytes = 0;
    for (const { byteLength } of buffers) bytes += byteLength;
    // The buffers also contain the keys and their data: about 46 bytes each.
    const usedBytes = items.length * (value.length + 46);
    assert(bytes < 2 * usedBytes, `${bytes} bytes`);
  });

  it("has the same state after a full replay as after a snapshot and a replay of the rest (H127)", async () => {
    const random = seededRandom(21);
    const replayed = new MachineRunner(new KvMachine());
    const log = Array.from({ length: 3_000 }, (_, index) => {
      const key = `${below(random, 500)}`;
      const command = below(random, 4) === 0
        ? remove(key)
        : put(key, `${index}`);
      const session = below(random, 2) === 0
        ? refOf(`c${below(random, 40)}/${below(random, 50)}`)
        : undefined;
      return commandEntry(index + 1, replayed.codec.encode(command, session));
    });
    await replayed.apply(log);
    const wanted = await readAll(replayed.snapshot());
    for (const at of [1, 1_500, 2_999]) {
      const first = new MachineRunner(new KvMachine());
      await first.apply(log.slice(0, at));
      const second = new MachineRunner(new KvMachine());
      await second.restore(
        metaAt(at),
        inChunks(await readAll(first.snapshot()), 1_000),
      );
      await second.apply(log.slice(at));
      assertEquals(await readAll(second.snapshot()), wanted);
      assertEquals(second.sessionChecksum(), replayed.sessionChecksum());
    }
  });
});
