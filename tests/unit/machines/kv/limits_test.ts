/**
 * Pins the numbers that decide which commands are applied. Never change the
 * expected values: members on different releases must agree on them.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { resultSizeBound } from "../../../../src/machines/kv/conditions.ts";
import { Content } from "../../../../src/machines/kv/content.ts";
import { lockKey, toSortKey } from "../../../../src/machines/kv/key_order.ts";
import {
  KV_LIMITS,
  type KvSingleCommand,
} from "../../../../src/machines/kv/types.ts";

describe("limits of KvMachine, which must be equal in all releases", () => {
  it("include the limits that apply() checks", () => {
    assertEquals(KV_LIMITS.maxBatchResultBytes, 1_048_576);
    assertEquals(KV_LIMITS.maxLeaseKeys, 10_000);
    assertEquals(KV_LIMITS.maxTxnResultBytes, 4_194_304);
    assertEquals(KV_LIMITS.maxTxnVisits, 200_000);
    assertEquals(KV_LIMITS.historyChanges, 10_000);
    assertEquals(KV_LIMITS.maxHistoryBytes, 268_435_456);
    assertEquals(toSortKey(lockKey("a")), "\u0100locks/a");
  });

  it("include the estimated size of a result in a batch", () => {
    const content = new Content();
    const lease = content.leases.grant(5_000);
    content.leases.enqueue("door", "ada", lease);
    content.write(toSortKey("a"), new Uint8Array(10), lease.id);
    content.write(toSortKey("é"), new Uint8Array(1_000), lease.id);
    const all = { key: "", end: null } as const;
    const value = new Uint8Array(300);
    const cases: readonly (readonly [KvSingleCommand, number])[] = [
      [{ type: "put", key: "a", value }, 128],
      [{ type: "revoke", lease: lease.id }, 139],
      [{ type: "lock", name: "door", owner: "bo", ttlMs: 5_000 }, 134],
      [{ type: "txn" }, 128],
      [{ type: "txn", if: [{ key: "a", exists: true }] }, 256],
      [
        {
          type: "txn",
          if: [{ ...all, field: "value", is: "greater", than: value }],
        },
        330,
      ],
      [{ type: "txn", then: [{ type: "get", key: "a" }] }, 270],
      [{ type: "txn", then: [{ type: "range", ...all }] }, 1_400],
      [{ type: "txn", then: [{ type: "range", ...all, limit: 1 }] }, 334],
      [{ type: "txn", else: [{ type: "deleteRange", ...all }] }, 1_400],
      [
        {
          type: "txn",
          then: [
            { type: "put", key: "b", value },
            { type: "get", key: "b" },
            { type: "range", ...all },
          ],
        },
        2_329,
      ],
      [{ type: "txn", then: [{ type: "txn" }] }, 256],
    ];
    assertEquals(
      cases.map(([command]) => resultSizeBound(command, content)),
      cases.map(([, bytes]) => bytes),
    );
  });
});
