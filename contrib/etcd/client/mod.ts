/**
 * A client for the key-value server that runs on Deno, Bun, Node and in browsers.
 *
 * @example Start a server, then write and read a key
 * ```ts
 * import { KvClient } from "@balsa/kv/client";
 * import { assertEquals } from "@std/assert";
 *
 * await using server = new Deno.Command(Deno.execPath(), {
 *   args: [
 *     "run", "-A", import.meta.resolve("@balsa/kv"), "serve",
 *     "--raft=127.0.0.1:7182", "--members=127.0.0.1:7182",
 *     "--http=127.0.0.1:8182", `--data=${await Deno.makeTempDir()}`,
 *   ],
 * }).spawn();
 *
 * // The client retries until the server is up.
 * const kv = new KvClient({
 *   endpoints: ["http://127.0.0.1:8182"], // in production: all members
 *   timeoutMs: 60_000,
 * });
 * await kv.put("greeting", "hello");
 * const item = await kv.get("greeting");
 * assertEquals(new TextDecoder().decode(item?.value), "hello");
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
