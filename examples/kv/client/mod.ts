/**
 * A client of the key-value server, for Deno, Bun, Node and browsers.
 *
 * @example
 * ```ts ignore
 * import { KvClient } from "@balsa/kv/client";
 *
 * const kv = new KvClient({
 *   endpoints: ["http://127.0.0.1:8001", "http://127.0.0.1:8002"],
 * });
 * await kv.put("greeting", "hello");
 * const item = await kv.get("greeting");
 * ```
 *
 * @module
 */
export {
  type KvCallOptions,
  KvClient,
  type KvClientCommand,
  type KvClientResult,
  type KvDeleteOptions,
  type KvHolder,
  type KvLease,
  type KvListOptions,
  type KvLockOptions,
  type KvPutOptions,
  type KvReadOptions,
  type KvStep,
  type KvTransaction,
  type KvValue,
  type KvWriteOptions,
} from "./client.ts";
export type { KvLeaseStatus } from "./format.ts";
export {
  type KvClientOptions,
  KvError,
  type KvErrorParts,
  type KvRequest,
} from "./members.ts";
export type {
  KvClientWatchOptions,
  KvWatchChange,
  KvWatchEvent,
} from "./watch.ts";
export type {
  KvDelete,
  KvExpectation,
  KvGrant,
  KvItem,
  KvKeyCondition,
  KvKeyOperation,
  KvLeaseId,
  KvPut,
  KvRenew,
  KvSingleResult,
  WithLockOptions,
} from "@balsa/raft/machines/kv";
