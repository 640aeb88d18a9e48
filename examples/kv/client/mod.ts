/**
 * A client of the key-value server, for Deno, Bun, Node and browsers.
 *
 * @example
 * ```ts ignore
 * import { KvClient } from "@balsa/raft/client";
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
  type KvDeleteOptions,
  type KvLease,
  type KvListOptions,
  type KvPutOptions,
  type KvReadOptions,
  type KvStep,
  type KvTransaction,
  type KvValue,
} from "./client.ts";
export {
  type KvClientOptions,
  KvError,
  type KvErrorParts,
  type KvRequest,
} from "./members.ts";
export {
  eventsOf,
  type KvClientWatchOptions,
  type KvWatchChange,
  type KvWatchEvent,
  type ServerEvent,
} from "./watch.ts";
export * from "./format.ts";
export type { WithLockOptions } from "../../../src/machines/kv/with_lock.ts";
export type * from "../../../src/machines/kv/types.ts";
export type { ProposalOutcome } from "../../../src/contracts/errors.ts";
