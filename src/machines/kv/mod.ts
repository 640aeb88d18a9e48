/**
 * A replicated key-value store with conditional writes, transactions, ordered
 * lists, historical reads, watches, leases and locks.
 *
 * @example Apply a command without a cluster
 * ```ts
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import assert from "node:assert/strict";
 *
 * const machine = new KvMachine();
 * const value = new TextEncoder().encode("hello");
 * const results = machine.apply([
 *   { index: 1, term: 1, command: { type: "put", key: "a", value } },
 * ]);
 * assert.deepEqual(results, [{ type: "put", revision: 1 }]);
 * ```
 *
 * @module
 */
export { KvMachine, type KvOptions } from "./machine.ts";
export { withLock, type WithLockOptions } from "./with_lock.ts";
export { isKvKey, keyFromBytes, keyToBytes, lockKey } from "./key_order.ts";
export { KV_LIMITS } from "./limits.ts";
export type * from "./types.ts";
