/**
 * A replicated key-value store with conditional writes, transactions, ordered
 * lists, reads of the past, watches, leases and locks.
 *
 * @example Apply a command without a cluster
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { KvMachine } from "@balsa/raft/machines/kv";
 *
 * const machine = new KvMachine();
 * const value = new TextEncoder().encode("hello");
 * const results = machine.apply([
 *   { index: 1, term: 1, command: { type: "put", key: "a", value } },
 * ]);
 * assertEquals(results, [{ type: "put", revision: 1 }]);
 * ```
 *
 * @module
 */
export {
  KvBatcher,
  type KvBatcherGroup,
  type KvBatcherOptions,
} from "./batcher.ts";
export { KvMachine, type KvOptions } from "./machine.ts";
export { isKvKey, keyFilter } from "./key_order.ts";
export * from "./types.ts";
export {
  type LockGroup,
  type LockMachine,
  withLock,
  type WithLockOptions,
} from "./with_lock.ts";
export type {
  CommittedCommand,
  DueCommands,
  Schema,
  SnapshotSource,
  StateMachine,
} from "../../contracts/state_machine.ts";
export type { Flavor, LogIndex, Term } from "../../core/types.ts";
