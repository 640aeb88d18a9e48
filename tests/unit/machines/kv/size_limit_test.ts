import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { internalsOf } from "../../../../src/contracts/machine_internals.ts";
import {
  type KvCommand,
  KvMachine,
  type KvOptions,
  type KvResult,
} from "../../../../src/machines/kv/mod.ts";
import { LONG_VALUE_BYTES } from "../../../../src/machines/tree/records.ts";
import { utf8 } from "../../../support/rsm/support.ts";

/** Applies a command, and then the commands that are due on the leader. */
function run(
  command: KvCommand,
  leader: KvMachine,
  ...others: readonly KvMachine[]
): KvResult | undefined {
  const apply = (one: KvCommand) => {
    const results = [leader, ...others].map((machine) =>
      machine.apply([{ index: 1, term: 1, command: one }])
    );
    for (const result of results) assertEquals(result, results[0]);
    return results[0]?.[0];
  };
  const result = apply(command);
  for (const due of leader.dueCommands(0, 1)?.commands ?? []) apply(due);
  return result;
}

const put = (key: string, bytes = 500) =>
  ({ type: "put", key, value: new Uint8Array(bytes) }) as const;

function withQuota(bytes: number, options?: KvOptions): KvMachine {
  const machine = new KvMachine(options);
  internalsOf(machine).quota?.limitState(() => bytes, () => bytes);
  return machine;
}

describe("KvMachine with a quota", () => {
  it("sizes its history by an even share, because other groups have one too", () => {
    const machine = new KvMachine();
    internalsOf(machine).quota?.limitState(() => 1 << 30, () => 1 << 20);
    const [command] = machine.dueCommands(0, 1)?.commands ?? [];
    assert(command?.type === "setHistory");
    assertEquals(command.bytes, 1 << 19);
  });

  it("refuses new data while it is full, and recovers after a deletion", () => {
    const machine = withQuota(1_500);
    const lease = 1;
    run({ type: "grant", ttlMs: 1_000 }, machine);
    run(put("a"), machine);
    assertEquals(run(put("b"), machine), { type: "put", revision: 2 });
    assert(machine.isFull);
    const refused: KvCommand[] = [
      put("c"),
      { type: "grant", ttlMs: 1_000 },
      { type: "lock", name: "job", owner: "me", ttlMs: 1_000 },
      { type: "txn", then: [{ type: "delete", key: "a" }, put("c")] },
      {
        type: "txn",
        then: [{ type: "txn", then: [{ type: "update", key: "a" }] }],
      },
    ];
    const before = machine.checksum();
    for (const command of refused) {
      assertEquals(run(command, machine), { type: "full" });
    }
    assertEquals(run({ type: "batch", commands: [put("c")] }, machine), {
      type: "batch",
      results: [{ type: "full" }],
    });
    assertEquals(machine.checksum(), before);
    // The transaction writes only if "a" is missing.
    const create: KvCommand = {
      type: "txn",
      if: [{ key: "a", exists: false }],
      then: [put("a")],
      else: [{ type: "get", key: "a" }],
    };
    assertEquals(run(create, machine)?.type, "txn");
    assertEquals(run({ type: "renew", lease }, machine)?.type, "lease");
    assertEquals(
      run({ type: "compact", revision: 1 }, machine)?.type,
      "compact",
    );
    assertEquals(run({ type: "revoke", lease }, machine)?.type, "revoke");
    assertEquals(run({ type: "delete", key: "a" }, machine)?.type, "delete");
    assertEquals(machine.isFull, false);
    assertEquals(run(put("c"), machine)?.type, "put");
  });

  it("gives the same results on members with different limits", () => {
    const leader = withQuota(2_000);
    const others = [withQuota(100), new KvMachine()];
    for (const key of ["a", "b", "c", "d", "e"]) {
      run(put(key), leader, ...others);
    }
    assert(leader.isFull);
    // The second member becomes the leader, and then the third one.
    const [small, unlimited] = others;
    assert(small !== undefined && unlimited !== undefined);
    for (const key of ["a", "b"]) {
      run({ type: "delete", key }, small, leader, unlimited);
    }
    assert(leader.isFull);
    run({ type: "delete", key: "c" }, unlimited, leader, small);
    assertEquals(run(put("f"), unlimited, leader, small)?.type, "put");
  });

  it("reports the same size after a restore, and stays full", async () => {
    const machine = withQuota(2_000);
    const empty = machine.bytes;
    run(put("a", 10), machine);
    const small = machine.bytes;
    run(put("a", 1_000), machine);
    assertEquals(machine.bytes, small + 990 + LONG_VALUE_BYTES);
    run({ type: "delete", key: "a" }, machine);
    assertEquals(machine.bytes, empty);
    run({ type: "grant", ttlMs: 1_000 }, machine);
    run({ type: "put", key: "b", value: utf8("x"), lease: 1 }, machine);
    run(put("c", 2_000), machine);
    const restored = withQuota(2_000);
    await restored.restore(machine.snapshot().chunks());
    assertEquals([restored.bytes, restored.isFull], [machine.bytes, true]);
    assertEquals(run(put("d"), restored), { type: "full" });
  });

  it("keeps the history of overwritten values below half of the quota", () => {
    const machine = withQuota(10_000);
    for (let count = 0; count < 100; count++) run(put("a"), machine);
    const kept = machine.revision - machine.oldestRevision;
    assert(kept > 0 && kept * 500 <= 5_000, `${kept} changes`);
  });

  it('counts a "manual" history, and does not limit it', () => {
    const machine = withQuota(10_000, { history: "manual" });
    run({ type: "compact", revision: 0 }, machine);
    for (let count = 0; count < 100; count++) run(put("a"), machine);
    assertEquals([machine.isFull, machine.oldestRevision], [true, 0]);
  });
});
