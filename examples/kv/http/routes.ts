/**
 * The routes of a group, and their handlers.
 *
 * @module
 */
import { runBatch } from "./batch.ts";
import { deleteKey, getKey, listKeys, putKey, runTxn } from "./keys.ts";
import {
  getLease,
  grantLease,
  listLeases,
  renewLease,
  revokeLease,
} from "./leases.ts";
import { getLock, releaseLock, renewLock, takeLock } from "./locks.ts";
import type { Reply } from "./replies.ts";
import type { Call, KvStore } from "./store.ts";
import { watch, watchMany } from "./watch_routes.ts";

/** Handles a request to a group. */
export type StoreHandler = (
  store: KvStore,
  call: Call,
) => Reply | Promise<Reply>;

/** The handler of each method. The GET handler also responds to HEAD. */
export type Handlers<H> = readonly (readonly [method: string, handler: H])[];

/** The handlers of `/kv/{key}`. */
const KEY_HANDLERS: Handlers<StoreHandler> = [
  ["GET", getKey],
  ["PUT", putKey],
  ["DELETE", deleteKey],
];

/**
 * The routes of a group. The first matching route wins. `/kv/*` also matches
 * `/kv`, so `/kv` must come first. The same applies to `/leases`.
 */
export const ROUTES: readonly (readonly [string, Handlers<StoreHandler>])[] = [
  ["/kv", [["GET", listKeys]]],
  ["/kv/*", KEY_HANDLERS],
  ["/txn", [["POST", runTxn]]],
  ["/batch", [["POST", runBatch]]],
  ["/watch", [["GET", watch]]],
  ["/watches", [["POST", watchMany]]],
  ["/leases", [["GET", listLeases], ["POST", grantLease]]],
  ["/leases/:id/keepalive", [["POST", renewLease]]],
  ["/leases/*", [["GET", getLease], ["DELETE", revokeLease]]],
  // The name of a lock may contain slashes.
  ["/locks/:name{.+}/keepalive", [["POST", renewLock]]],
  ["/locks/*", [["GET", getLock], ["POST", takeLock], ["DELETE", releaseLock]]],
];

const KEY_METHODS: ReadonlyMap<string, StoreHandler> = new Map(KEY_HANDLERS);

/**
 * Returns the handler for `/kv/{key}`, `/txn` or `/batch`, and `undefined` for
 * other requests. These three routes get most requests. They skip the router,
 * because routing would take longer than responding.
 */
export function frequentHandler(
  method: string,
  path: string,
): StoreHandler | undefined {
  if (path.startsWith("/kv/")) return KEY_METHODS.get(method);
  if (method !== "POST") return undefined;
  if (path === "/txn") return runTxn;
  return path === "/batch" ? runBatch : undefined;
}
