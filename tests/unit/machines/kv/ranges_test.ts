import { assert, assertEquals, assertThrows } from "@std/assert";
import { describe, it } from "node:test";
import {
  KV_LIMITS,
  type KvCommand,
  KvMachine,
  type KvOperation,
  type KvResult,
  lockKey,
} from "../../../../src/machines/kv/mod.ts";
import type { KvComparison } from "../../../../src/machines/kv/types.ts";
import { utf8 } from "../../../support/rsm/support.ts";

class Store {
  readonly machine: KvMachine = new KvMachine();
  #index = 0;

  run(command: KvCommand): KvResult {
    const parsed = this.machine.command.parse(command);
    this.#index += 1;
    const entry = { index: this.#index, term: 1, command: parsed };
    const [result] = this.machine.apply([entry]);
    assert(result !== undefined);
    return result;
  }

  put(...keys: readonly string[]): void {
    for (const key of keys) this.run({ type: "put", key, value: utf8(key) });
  }

  txn(...then: readonly KvOperation[]): KvResult {
    return this.run({ type: "txn", then });
  }

  keys(key: string, end?: string | null, revision?: number): string[] {
    const query = { type: "range", key, end, revision } as const;
    const answer = this.machine.query(query);
    assert(answer.type === "range", answer.type);
    return answer.items.map((item) => item.key);
  }
}

describe("ranges of KvMachine", () => {
  it("contain one key, or all keys from a start key, with or without an end key", () => {
    const store = new Store();
    store.put("a", "b", "b/1", "c", "\uffff", "😀");
    assertEquals(store.keys("b"), ["b"]);
    assertEquals(store.keys("b", "c"), ["b", "b/1"]);
    assertEquals(store.keys("c", null), ["c", "\uffff", "😀"]);
    assertEquals(store.keys("c", "b"), []);
    store.run({ type: "delete", key: "b" });
    assertEquals(store.keys("", "c", 4), ["a", "b", "b/1"]);
  });

  it("can be iterated as they were, while the store changes", () => {
    const store = new Store();
    store.put("a", "b", "b/1", "c");
    const entries = store.machine.entries({ key: "b", end: "c" });
    store.put("b/2");
    store.run({ type: "delete", key: "b" });
    assertEquals([...entries].map(({ key }) => key), ["b", "b/1"]);
  });

  it("count all keys, even at past revisions and beyond the limit", () => {
    const store = new Store();
    const keys = Array.from({ length: 500 }, (_, at) => `k${1000 + at}`);
    store.put(...keys);
    const count = (revision?: number) => {
      const range = { key: "k1010", end: "k1400", limit: 3, revision };
      const answer = store.machine.query({ type: "range", ...range });
      assert(answer.type === "range");
      return [answer.items.length, answer.count];
    };
    assertEquals(count(), [3, 390]);
    assertEquals(count(100), [3, 90]);
  });

  it("can be compared: every key must meet the condition, and an empty range has version 0", () => {
    const store = new Store();
    store.put("a", "b", "a");
    const holds = (condition: Partial<KvComparison>) => {
      const all: KvComparison = {
        ...{ key: "a", end: "c" },
        ...{ field: "version", is: "greater", than: 0 },
        ...condition,
      };
      const result = store.run({ type: "txn", if: [all] });
      return result.type === "txn" && result.succeeded;
    };
    assertEquals(holds({ than: 0 }), true);
    assertEquals(holds({ than: 1 }), false);
    assertEquals(holds({ than: 1, end: undefined }), true);
    assertEquals(holds({ key: "x", end: null }), false);
    assertEquals(holds({ key: "x", end: null, is: "equal" }), true);
    const value = { field: "value", than: utf8("aa") } as const;
    assertEquals(holds({ ...value, is: "notEqual" }), true);
    assertEquals(holds({ ...value, is: "less" }), false);
    assertEquals(holds({ ...value, is: "less", end: undefined }), true);
    assertEquals(holds({ ...value, key: "x", is: "notEqual" }), false);
  });

  it("can be deleted without affecting lock keys", () => {
    const store = new Store();
    const keys = ["/locks/1", "a", "\u{10ffff}", "\udcff\udcff"];
    store.put(...keys);
    const command = {
      type: "lock",
      name: "1",
      owner: "a",
      ttlMs: 1e4,
    } as const;
    store.machine.apply([{ index: 1, term: 1, command }]);
    assertEquals(store.keys("", null), keys);
    assertEquals(store.keys("", lockKey("2")), keys);
    const result = store.txn({ type: "deleteRange", key: "\0", end: null });
    assert(result.type === "txn");
    const [removed] = result.results;
    assert(removed?.type === "deleteRange");
    assertEquals(removed.removed.map(({ key }) => key), keys);
    assertEquals([removed.revision, store.machine.revision], [6, 6]);
    assertEquals(store.keys(lockKey(""), null), [lockKey("1")]);
  });
});

describe("nested transactions of KvMachine", () => {
  it("check all conditions first, and share one revision", () => {
    const store = new Store();
    const value = utf8("x");
    const result = store.txn(
      { type: "put", key: "a", value },
      {
        type: "txn",
        if: [{ key: "a", exists: false }],
        then: [{ type: "range", key: "a" }, { type: "put", key: "b", value }],
      },
    );
    assert(result.type === "txn");
    const [, inner] = result.results;
    assert(inner?.type === "txn" && inner.succeeded);
    const [found, written] = inner.results;
    assert(found?.type === "range");
    assertEquals(found.items.map(({ key }) => key), ["a"]);
    assertEquals(written, { type: "put", revision: 1 });
  });

  it("change nothing if one operation is not possible", () => {
    const store = new Store();
    store.put("a", "b");
    const value = utf8("x");
    const put = { type: "put", key: "c", value } as const;
    for (
      const [operation, type] of [
        [{ type: "update", key: "x", value }, "noSuchKey"],
        [{ type: "update", key: "a", lease: 5 }, "noSuchLease"],
      ] as const
    ) {
      assertEquals(
        store.txn(put, { type: "txn", then: [operation] }).type,
        type,
      );
    }
    const first = { type: "put", key: "a", value, lease: 5 } as const;
    const second = { type: "update", key: "x", value } as const;
    assertEquals(store.txn(first, second).type, "noSuchLease");
    assertEquals(store.txn(second, first).type, "noSuchKey");
    assertEquals(store.machine.revision, 2);
    const same = { type: "put", key: "a", value } as const;
    assertThrows(() => store.txn({ type: "txn", then: [same, same] }), Error);
  });

  it("read past revisions without their own writes, and write nothing if a revision is unavailable", () => {
    const store = new Store();
    store.put("a", "b");
    const all = { type: "range", key: "", end: null } as const;
    const removal = { type: "deleteRange", key: "a" } as const;
    assertEquals(store.txn(removal, { ...all, revision: 3 }).type, "future");
    const result = store.txn(
      removal,
      { type: "put", key: "c", value: utf8("") },
      ...[1, 2, undefined].map((revision) => ({ ...all, revision })),
    );
    assert(result.type === "txn");
    assertEquals(
      result.results.flatMap((one) =>
        one.type === "range" ? [one.items.map(({ key }) => key)] : []
      ),
      [["a"], ["a", "b"], ["b", "c"]],
    );
    store.run({ type: "compact", revision: 2 });
    const past = { ...all, revision: 1 };
    assertEquals(store.txn({ ...removal, key: "b" }, past).type, "compacted");
    assertEquals(store.keys("", null), ["b", "c"]);
  });

  it("count each earlier write as a visit of a range", () => {
    const nest = (count: number, make: (key: string) => KvOperation) =>
      Array.from({ length: count }, (_, outer): KvOperation => ({
        type: "txn",
        then: Array.from({ length: 100 }, (_, at) => make(`${outer}/${at}`)),
      }));
    const writes = nest(5, (key) => ({ type: "delete", key }));
    for (const [count, expected] of [[4, "txn"], [5, "tooLarge"]] as const) {
      const reads = nest(count, () => ({ type: "range", key: "z" }));
      const then = [...writes, ...reads];
      assertEquals(new Store().txn(...then).type, expected);
    }
  });

  it("change nothing if they would visit too many keys", () => {
    const store = new Store();
    const keys = Array.from(
      { length: KV_LIMITS.maxTxnVisits / 100 },
      (_, at) => `${at}`,
    );
    store.put(...keys);
    const all = { key: "", end: null } as const;
    const compare = (count: number) => {
      const one: KvComparison = {
        ...all,
        ...{ field: "version", is: "greater", than: 0 },
      };
      const conditions = Array.from({ length: count }, () => one);
      const write = { type: "deleteRange", key: "1" } as const;
      const inner = { type: "txn", if: conditions, then: [write] } as const;
      return store.txn(inner).type;
    };
    assertEquals(compare(101), "tooLarge");
    assertEquals(store.machine.revision, keys.length);
    assertEquals(compare(100), "txn");
    const past = { ...all, type: "range", revision: 1, limit: 1 } as const;
    const many = Array.from({ length: 100 }, () => past);
    assertEquals(store.txn(...many).type, "tooLarge");
    assertEquals(store.txn(...many, past, past).type, "tooLarge");
    assertEquals(store.txn(past).type, "txn");
  });

  it("count their own writes toward the result size", () => {
    const key = "k".repeat(32_768);
    const write = { type: "put", key, value: new Uint8Array() } as const;
    const keys = { type: "range", key: "", end: null, keysOnly: true } as const;
    const run = (count: number) =>
      new Store().run({
        type: "txn",
        then: [write, ...Array(count).fill(keys)],
        maxResultBytes: 100_000,
      }).type;
    assertEquals([run(3), run(4)], ["txn", "tooLarge"]);
  });

  it("charge extra for long keys against the limit on visited keys", () => {
    const store = new Store();
    for (const letter of "abcdefghijklm") {
      store.run({
        type: "put",
        key: letter.repeat(32_768),
        value: new Uint8Array(),
      });
    }
    const all = { key: "", end: null, field: "version", is: "equal", than: 1 };
    const run = (count: number) =>
      store.run({ type: "txn", if: Array(count).fill(all) }).type;
    assertEquals([run(120), run(121)], ["txn", "tooLarge"]);
  });

  it("charge a historical read for undoing their own deletions", () => {
    const store = new Store();
    for (let at = 0; at < 2_000; at++) {
      store.run({ type: "put", key: `k${at}`, value: new Uint8Array() });
    }
    const removal = { type: "deleteRange", key: "k", end: null } as const;
    const past = { type: "range", key: "a", revision: 2_000 } as const;
    const run = (count: number) =>
      store.txn(removal, ...Array(count).fill(past)).type;
    assertEquals([run(101), run(100)], ["tooLarge", "txn"]);
  });

  it("can count or limit a range whose values are too large to return", () => {
    const store = new Store();
    const value = new Uint8Array(1 << 20);
    for (const key of ["a", "b", "c", "d", "e"]) {
      store.run({ type: "put", key, value });
    }
    const range = { type: "range", key: "", end: null } as const;
    const write = { type: "put", key: "f", value } as const;
    const result = store.txn(
      write,
      ...Array.from({ length: 5 }, () => ({ ...range, limit: 0 })),
      { ...range, limit: 1 },
    );
    assert(result.type === "txn");
    const [, counted] = result.results;
    assertEquals(counted?.type === "range" && counted.count, 6);
    assertEquals(store.txn(range).type, "tooLarge");
    assertEquals(store.txn({ ...range, keysOnly: true }).type, "txn");
    const generous = { then: [range], maxResultBytes: 7 << 20 };
    assertEquals(store.run({ type: "txn", ...generous }).type, "txn");
    const past = { ...range, revision: 5 } as const;
    assertEquals(store.txn(past).type, "tooLarge");
  });

  it("can keep the value or the lease of a key", () => {
    const store = new Store();
    const value = utf8("x");
    store.run({ type: "grant", ttlMs: 5_000, lease: 7 });
    store.run({ type: "put", key: "a", value, lease: 7 });
    store.txn({ type: "update", key: "a", value: utf8("y") });
    const read = () => {
      const answer = store.machine.query({ type: "get", key: "a" });
      assert(answer.type === "get" && answer.item !== null);
      const { lease, value, version } = answer.item;
      return [lease, String.fromCharCode(...value), version];
    };
    assertEquals(read(), [7, "y", 2]);
    store.txn({ type: "update", key: "a", lease: 0 });
    assertEquals(read(), [0, "y", 3]);
  });
});

describe("leases of KvMachine with chosen ids", () => {
  it("do not collide with others, and survive a snapshot", async () => {
    const store = new Store();
    const grant = (lease?: number) =>
      store.run({ type: "grant", ttlMs: 5_000, lease });
    const most = Number.MAX_SAFE_INTEGER;
    grant(most);
    grant(2);
    assertEquals(grant(2), { type: "leaseExists", lease: 2 });
    const ids = [grant(), grant()].map((one) => "lease" in one && one.lease);
    assertEquals(ids, [1, 3]);
    const restored = new KvMachine();
    await restored.restore(store.machine.snapshot().chunks());
    assertEquals(restored.checksum(), store.machine.checksum());
    const answer = restored.query({ type: "leases" });
    assert(answer.type === "leases");
    assertEquals(answer.leases.map(({ lease }) => lease), [1, 2, 3, most]);
  });
});
