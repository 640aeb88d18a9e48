/**
 * The lease routes.
 *
 * @module
 */
import * as z from "zod";
import { json, refuseOtherMethods, returns } from "../internal/server.ts";
import { withoutTags } from "./conditions.ts";
import { withStore } from "./middleware.ts";
import { read, write } from "./operations.ts";
import { expect, noSuchLease, withOutcome } from "./problems.ts";
import { Routes } from "./routes.ts";
import {
  binaries,
  idBody,
  leaseId,
  readQuery,
  ttlMs,
  writeHeaders,
  writeQuery,
} from "./schemas.ts";

const params = z.object({ id: leaseId({ status: 404, code: "noSuchLease" }) });
const id = z.union([z.int(), z.string()])
  .describe("A string if it is not a safe integer of JavaScript");
const granted = z.object({ lease: id, ttlMs: z.int() });
const keys = z.array(z.string());
const binaryKeys = z.array(z.base64()).optional()
  .describe("The same list, only if one of its keys is not UTF-8");
const { 200: created, ...errors } = returns(granted);

export const leases = new Routes(withStore, withoutTags);

leases.define({
  method: "get",
  path: "/leases",
  summary: "Lists the IDs of all leases",
  request: { query: readQuery },
  responses: returns(z.object({ leases: z.array(id) })),
}, async (c) => {
  const { leases } = await read(c, { type: "leaseIds" }, c.req.valid("query"));
  return c.json({ leases: leases.map(idBody) }, 200);
});

leases.define({
  method: "post",
  path: "/leases",
  summary: "Creates a lease",
  request: {
    query: writeQuery,
    headers: writeHeaders,
    body: json(z.strictObject({ ttlMs }), "How long the lease lasts"),
  },
  responses: { 201: created, ...errors },
}, async (c) => {
  const { ttlMs } = c.req.valid("json");
  const query = c.req.valid("query");
  const once = c.req.valid("header")["idempotency-key"];
  const result = await write(c, { type: "grant", ttlMs }, query, once);
  const { lease } = expect(result, "lease");
  // Renew the lease, because a retry gets the original one with part of its TTL
  // used up. If the renewal fails, the lease may still exist.
  if (once !== undefined) {
    try {
      expect(await write(c, { type: "renew", lease }, query), "lease");
    } catch (error) {
      throw withOutcome(error, "unknown");
    }
  }
  const location = `${c.req.path}/${lease}`;
  return c.json({ lease: idBody(lease), ttlMs }, 201, { location });
});

leases.define({
  method: "get",
  path: "/leases/{id}",
  summary: "Returns the remaining time and the keys of a lease",
  request: { params, query: readQuery },
  responses: returns(
    granted.extend({ remainingMs: z.number(), keys, keysBase64: binaryKeys }),
  ),
}, async (c) => {
  const { id: lease } = c.req.valid("param");
  const query = c.req.valid("query");
  const { leases: [found] } = await read(c, { type: "leases", lease }, query);
  if (found === undefined) throw noSuchLease(lease);
  const { keys: [...keys], ttlMs } = found;
  const { machine } = c.get("store");
  const remainingMs = machine.remainingMs(lease, performance.now()) ?? 0;
  const keysBase64 = binaries(keys);
  return c.json({
    lease: idBody(lease),
    ttlMs,
    remainingMs,
    keys,
    ...keysBase64 && { keysBase64 },
  }, 200);
});

leases.define({
  method: "post",
  path: "/leases/{id}/keepalive",
  summary: "Renews a lease",
  request: {
    params,
    query: writeQuery,
    body: { ...json(z.strictObject({}), "Nothing"), required: false },
  },
  responses: returns(granted),
}, async (c) => {
  const { id: lease } = c.req.valid("param");
  // A retry must renew the lease again, so the `Idempotency-Key` is ignored.
  const result = await write(c, { type: "renew", lease }, c.req.valid("query"));
  const { ttlMs } = expect(result, "lease");
  return c.json({ lease: idBody(lease), ttlMs }, 200);
});

leases.define({
  method: "delete",
  path: "/leases/{id}",
  summary: "Revokes a lease and deletes its keys",
  request: { params, query: writeQuery, headers: writeHeaders },
  responses: returns(
    z.object({ revision: z.int(), deleted: keys, deletedBase64: binaryKeys }),
  ),
}, async (c) => {
  const revoke = { type: "revoke", lease: c.req.valid("param").id } as const;
  const once = c.req.valid("header")["idempotency-key"];
  const result = await write(c, revoke, c.req.valid("query"), once);
  const { deleted: [...deleted], revision } = expect(result, "revoke");
  const deletedBase64 = binaries(deleted);
  const body = { revision, deleted, ...deletedBase64 && { deletedBase64 } };
  return c.json(body, 200);
});

refuseOtherMethods(leases);
