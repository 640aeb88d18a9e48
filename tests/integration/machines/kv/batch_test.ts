import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { InternalKvOptions } from "../../../../src/machines/kv/machine.ts";
import {
  KV_LIMITS,
  type KvCommand,
  type KvItem,
  KvMachine,
  type KvResult,
  type KvSingleCommand,
} from "../../../../src/machines/kv/mod.ts";
import type { KvSingleResult } from "../../../../src/machines/kv/types.ts";
import { utf8 } from "../../../support/rsm/support.ts";

const SHARING: InternalKvOptions = { shareValues: true };

function run(machine: KvMachine, ...commands: KvCommand[]): KvResult[] {
  return machine.apply(
    commands.map((command, index) => ({ index: index + 1, term: 1, command })),
  );
}

/** Returns the results of a batch. */
function runBatch(
  machine: KvMachine,
  commands: readonly KvSingleCommand[],
): readonly KvSingleResult[] {
  const [result] = run(machine, { type: "batch", commands });
  assert(result?.type === "batch");
  return result.results;
}

function itemOf(machine: KvMachine, key: string): KvItem | null {
  const answer = machine.query({ type: "get", key });
  assert(answer.type === "get");
  return answer.item;
}

function typeOf({ type }: KvResult): string {
  return type;
}

function repeat<T>(item: T, count: number): T[] {
  return Array.from({ length: count }, () => item);
}

describe("KvMachine batch", () => {
  it("stops before its comparisons read too much", () => {
    const value = new Uint8Array(200_000);
    const compareValue: KvSingleCommand = {
      type: "txn",
      if: [{ key: "a", field: "value", is: "equal", than: value }],
    };
    const compareAll: KvSingleCommand = {
      type: "txn",
      if: [{ key: "", end: null, field: "version", is: "equal", than: 1 }],
    };
    const machine = new KvMachine();
    run(machine, { type: "put", key: "a", value });
    assertEquals(runBatch(machine, repeat(compareValue, 10)).length, 5);
    for (let at = 1; at < 4_000; at++) {
      run(machine, { type: "put", key: `k${at}`, value: utf8("") });
    }
    assertEquals(runBatch(machine, repeat(compareAll, 10)).length, 4);
  });

  it("behaves like its commands applied separately", () => {
    const commands: KvSingleCommand[] = [
      { type: "put", key: "a", value: utf8("1") },
      { type: "put", key: "a", value: utf8("2"), expect: { type: "absent" } },
      { type: "put", key: "b", value: utf8("3"), lease: 9 },
      { type: "txn", then: [{ type: "get", key: "a" }] },
      { type: "delete", key: "a" },
    ];
    const one = new KvMachine();
    const other = new KvMachine();
    const results = run(other, ...commands);
    const [result] = run(one, { type: "batch", commands });
    assert(result?.type === "batch");
    assertEquals<readonly KvResult[]>(result.results, results);
    assertEquals(one.revision, 2);
    const changes = [...one.changesAfter(0) ?? []];
    assertEquals(changes, [...other.changesAfter(0) ?? []]);
  });

  it("stops before a command that could make the results too large", () => {
    const machine = new KvMachine(SHARING);
    run(machine, { type: "put", key: "big", value: new Uint8Array(600_000) });
    const write: KvSingleCommand = { type: "delete", key: "a" };
    const read: KvSingleCommand = {
      type: "txn",
      then: [
        { type: "put", key: "a", value: utf8("1") },
        { type: "get", key: "big" },
      ],
    };
    const commands = [write, read, read, write];
    const types = (commands: readonly KvSingleCommand[]) =>
      runBatch(machine, commands).map(({ type }) => type);
    assertEquals(types(commands), ["delete", "txn"]);
    assertEquals(itemOf(machine, "a")?.version, 1);
    const large: KvSingleCommand = { type: "txn", then: [read, read] };
    assertEquals(types([large, write]), []);
    assertEquals(types([large]), ["txn"]);
  });

  it("stops before a command that would exceed the limit of conditions", () => {
    const machine = new KvMachine();
    const condition = { key: "a", exists: false };
    const txn = { type: "txn", if: repeat(condition, 100) } as const;
    const { length } = runBatch(machine, repeat(txn, KV_LIMITS.maxBatchCount));
    assert(length > 50 && length < 100, `${length} transactions`);
  });

  it("counts the keys and owners in lease and lock results toward its size limit", () => {
    const machine = new KvMachine();
    run(machine, { type: "grant", ttlMs: 1_000 });
    const long = "x".repeat(1_000);
    for (let at = 0; at < 1_100; at++) {
      run(machine, {
        type: "put",
        key: `${at}${long}`,
        value: utf8(""),
        lease: 1,
      });
    }
    const revoke = { type: "revoke", lease: 1 } as const;
    assertEquals(runBatch(machine, [revoke, revoke]), []);
    const lock = {
      type: "lock",
      name: "a",
      owner: long,
      ttlMs: 1_000,
    } as const;
    const { length } = runBatch(machine, repeat(lock, KV_LIMITS.maxBatchCount));
    assert(length > 500 && length < 1_000, `${length} locks`);
  });

  it("stores no value that retains the whole batch's buffer", () => {
    const machine = new KvMachine(SHARING);
    const buffer = new Uint8Array(100_000).fill(7);
    runBatch(machine, [
      { type: "put", key: "small", value: buffer.subarray(0, 10) },
      { type: "put", key: "long", value: buffer.subarray(10, 5_000) },
    ]);
    for (const [key, bytes] of [["small", 10], ["long", 4_990]] as const) {
      const value = itemOf(machine, key)?.value;
      assertEquals(value, new Uint8Array(bytes).fill(7));
      assert((value?.buffer.byteLength ?? Infinity) < 16_384);
    }
  });
});

describe("KvMachine leases", () => {
  it("have at most 10,000 keys each", () => {
    const machine = new KvMachine();
    run(machine, { type: "grant", ttlMs: 1_000 });
    const write = (key: number) =>
      ({ type: "put", key: `${key}`, value: utf8(""), lease: 1 }) as const;
    for (let key = 0; key < KV_LIMITS.maxLeaseKeys - 1; key++) {
      run(machine, write(key));
    }
    const full: KvResult = { type: "leaseFull", lease: 1 };
    const two: KvCommand = { type: "txn", then: [write(-1), write(-2)] };
    assertEquals(run(machine, two, write(-1), write(-2)).map(typeOf), [
      "leaseFull",
      "put",
      "leaseFull",
    ]);
    assertEquals(run(machine, two), [full]);
    // Keys of the lease can get new values.
    assertEquals(run(machine, write(-1)).map(typeOf), ["put"]);
    run(machine, { type: "grant", ttlMs: 1_000 });
    const moved = { ...write(-2), lease: 2 };
    assertEquals(run(machine, moved).map(typeOf), ["put"]);
  });
});
