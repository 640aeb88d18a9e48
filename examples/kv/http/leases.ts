/**
 * The routes of leases.
 *
 * @module
 */
import { KV_LIMITS } from "@balsa/raft/machines/kv";
import * as z from "zod";
import {
  jsonResponse,
  noSuchLease,
  Problem,
  type Reply,
  unexpected,
  withOutcome,
} from "./replies.ts";
import { jsonOf, nothing, pathOf, refuseTags } from "./request.ts";
import {
  type Call,
  keyOfCall,
  type KvStore,
  parametersOf,
  READ_QUERY,
  WRITE_QUERY,
} from "./store.ts";

const KEEPALIVE = "/keepalive";
/** Longest duration of a lease in a request, in milliseconds: one day. */
const MAX_TTL_MS = 86_400_000;
/** The duration of a lease in a request. */
export const ttlMs: z.ZodType<number> = z.int().min(KV_LIMITS.minTtlMs).max(
  MAX_TTL_MS,
);
const grant = z.strictObject({ ttlMs });

/** `GET /leases` */
export async function listLeases(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const query = parametersOf(call, READ_QUERY);
  const [answer, headers] = await store.read(call, query, { type: "leaseIds" });
  if (answer.type !== "leaseIds") throw unexpected(answer.type);
  return jsonResponse({ leases: answer.leases }, { headers });
}

/** `POST /leases` */
export async function grantLease(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const query = parametersOf(call, WRITE_QUERY);
  refuseTags(call.request, call.env);
  const { ttlMs } = jsonOf(
    await store.body(call, query),
    grant,
    "grant a lease",
  );
  const result = await store.write(call, query, { type: "grant", ttlMs });
  if (result.type !== "lease") throw unexpected(result.type);
  const lease = Number(result.lease);
  // A retried request gets the lease that the first request created. Renew
  // this lease, because a part of its time may have passed. If the renewal
  // fails, the lease may still exist.
  if (keyOfCall(call) !== null) {
    await renew(store, call, query, lease).catch((error) => {
      throw withOutcome(error, "unknown");
    });
  }
  const headers = { location: `${pathOf(call.target)}/${lease}` };
  return jsonResponse({ lease, ttlMs }, { status: 201, headers });
}

/** `GET /leases/{id}` */
export async function getLease(store: KvStore, call: Call): Promise<Reply> {
  const lease = leaseOf(call.path);
  const query = parametersOf(call, READ_QUERY);
  const question = { type: "leases", lease } as const;
  const [answer, headers] = await store.read(call, query, question);
  if (answer.type !== "leases") throw unexpected(answer.type);
  const [found] = answer.leases;
  if (found === undefined) throw noSuchLease(lease, headers);
  const { keys, ttlMs } = found;
  const remainingMs = store.machine.remainingMs(lease, performance.now()) ?? 0;
  return jsonResponse({ lease, ttlMs, remainingMs, keys }, { headers });
}

/** `POST /leases/{id}/keepalive` */
export async function renewLease(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const lease = leaseOf(call.path.slice(0, -KEEPALIVE.length));
  const query = parametersOf(call, WRITE_QUERY);
  refuseTags(call.request, call.env);
  const body = await store.body(call, query);
  if (body.length > 0) jsonOf(body, nothing, "renew the lease");
  const ttlMs = await renew(store, call, query, lease);
  return jsonResponse({ lease, ttlMs });
}

/** `DELETE /leases/{id}` */
export async function revokeLease(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const lease = leaseOf(call.path);
  const query = parametersOf(call, WRITE_QUERY);
  refuseTags(call.request, call.env);
  const result = await store.write(call, query, { type: "revoke", lease });
  if (result.type === "noSuchLease") throw noSuchLease(lease);
  if (result.type !== "revoke") throw unexpected(result.type);
  const { deleted, revision } = result;
  return jsonResponse({ revision, deleted });
}

/**
 * Renews a lease for its full duration. A retried request renews the lease
 * again, even if the request has the same `Idempotency-Key`.
 *
 * @returns The duration of the lease in milliseconds.
 * @throws {Problem} 404, if the lease does not exist.
 */
async function renew(
  store: KvStore,
  call: Call,
  query: ReadonlyMap<string, string>,
  lease: number,
): Promise<number> {
  const command = { type: "renew", lease } as const;
  const result = await store.write(call, query, command, null);
  if (result.type === "noSuchLease") throw noSuchLease(lease);
  if (result.type !== "lease") throw unexpected(result.type);
  return result.ttlMs;
}

/**
 * Returns the id in `/leases/{id}`.
 *
 * @throws {Problem} 404, if no lease can have this id.
 */
function leaseOf(path: string): number {
  const text = path.slice("/leases/".length);
  const id = /^[1-9]\d{0,15}$/.test(text) ? Number(text) : NaN;
  if (Number.isSafeInteger(id)) return id;
  throw new Problem(
    404,
    "noSuchLease",
    `Cannot find the lease: its id is "${text}", expected 1 to ${Number.MAX_SAFE_INTEGER}`,
  );
}
