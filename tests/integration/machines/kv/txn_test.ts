/** Tests the rules of transactions, which all APIs of the server share. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  type KvCommand,
  KvMachine,
  type KvResult,
} from "../../../../src/machines/kv/mod.ts";
import type {
  KvKeyCondition,
  KvTxn,
  KvTxnResult,
} from "../../../../src/machines/kv/types.ts";
import { utf8 } from "../../../support/rsm/support.ts";

const put = (key: string, value: string, lease?: number) =>
  ({ type: "put", key, value: utf8(value), lease }) as const;
const remove = (key: string) => ({ type: "delete", key }) as const;
const get = (key: string) => ({ type: "get", key }) as const;

/** A machine with the key "a", which has the value "hi" and the revision 1. */
class Store {
  readonly #machine = new KvMachine();
  #index = 0;

  constructor() {
    this.run(put("a", "hi"));
  }

  run(command: KvCommand): KvResult | undefined {
    return this.#machine.apply([{ index: ++this.#index, term: 1, command }])[0];
  }

  txn(lists: Omit<KvTxn, "type">): KvTxnResult {
    const result = this.run({ type: "txn", ...lists });
    assert(result?.type === "txn", result?.type);
    return result;
  }

  read(...keys: string[]): unknown[] {
    return summarize(this.txn({ then: keys.map(get) }));
  }
}

/** Returns the results, with the value and the revision for each key that was read. */
function summarize({ results }: KvTxnResult): unknown[] {
  return results.map((result) => {
    if (result.type !== "get") return result;
    return result.item && [result.item.value, result.item.revision];
  });
}

describe("a transaction", () => {
  it("gives all its writes the same revision", () => {
    const store = new Store();
    const result = store.txn({
      then: [put("b", "2"), remove("a"), put("c", "")],
    });
    const written = { type: "put", revision: 2 };
    assertEquals(result.revision, 2);
    assertEquals(summarize(result), [
      written,
      { type: "delete", deleted: true },
      written,
    ]);
    assertEquals(store.read("a", "b", "c"), [
      null,
      [utf8("2"), 2],
      [utf8(""), 2],
    ]);
    assertEquals(store.run(put("a", "")), { type: "put", revision: 3 });
  });

  it("changes nothing if a write of a nested transaction is refused", () => {
    const store = new Store();
    const nested = { type: "txn", then: [put("b", "2", 7)] } as const;
    const result = store.run({ type: "txn", then: [remove("a"), nested] });
    assertEquals(result, { type: "noSuchLease", lease: 7 });
    assertEquals(store.read("a", "b"), [[utf8("hi"), 1], null]);
  });

  it("does not advance the revision if it writes nothing", () => {
    const store = new Store();
    const result = store.txn({ then: [remove("b"), get("a"), get("b")] });
    assertEquals(result.revision, 1);
    assertEquals(summarize(result), [{ type: "delete", deleted: false }, [
      utf8("hi"),
      1,
    ], null]);
    assertEquals(store.run(put("a", "")), { type: "put", revision: 2 });
  });

  it("shows each operation the effects of the earlier ones", () => {
    const store = new Store();
    store.run(put("b", ""));
    const then = [get("a"), put("a", "new"), get("a"), remove("b"), get("b")];
    assertEquals(summarize(store.txn({ then })), [
      [utf8("hi"), 1],
      { type: "put", revision: 3 },
      [utf8("new"), 3],
      { type: "delete", deleted: true },
      null,
    ]);
  });

  it("writes nothing if one of its conditions does not hold", () => {
    const store = new Store();
    const present = { key: "a", exists: true };
    const missing = { key: "b", exists: true };
    for (const list of [[present, missing], [missing, present]]) {
      assertEquals(
        store.txn({ if: list, then: [remove("a")] }).succeeded,
        false,
      );
    }
    assertEquals(store.read("a"), [[utf8("hi"), 1]]);
  });
});

describe("a condition of a transaction", () => {
  const hi = utf8("hi");
  type Row = [
    Omit<KvKeyCondition, "key">,
    ifPresent: boolean,
    ifMissing: boolean,
  ];
  const rows: readonly Row[] = [
    [{ revision: 1 }, true, false],
    [{ revision: 0 }, false, true],
    [{ revision: Number.MAX_SAFE_INTEGER }, false, false],
    [{ exists: true }, true, false],
    [{ exists: false }, false, true],
    [{ value: hi }, true, false],
    [{ value: utf8("hi!") }, false, false],
    [{ value: utf8("") }, false, false],
    [{ revision: 1, exists: true, value: hi }, true, false],
    [{ revision: 1, exists: true, value: utf8("hj") }, false, false],
    [{ revision: 1, exists: false }, false, false],
    [{ revision: 0, exists: false }, false, true],
    [{ revision: 0, exists: true }, false, false],
    [{ exists: false, value: hi }, false, false],
  ];
  for (const [fields, ...expected] of rows) {
    it(`must hold in all its fields: ${JSON.stringify(fields)}`, () => {
      const store = new Store();
      const holds = (key: string) =>
        store.txn({ if: [{ key, ...fields }] }).succeeded;
      assertEquals([holds("a"), holds("b")], expected);
    });
  }
});
