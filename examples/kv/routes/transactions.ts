/** A transaction is a single command, so no other write can interleave with it. */
import type { LimitedBodies } from "@balsa/raft/admin";
import { KV_LIMITS, type KvOperationResult } from "@balsa/raft/machines/kv";
import { Hono } from "hono";
import * as z from "zod";
import { base64, key, toJson } from "../schemas.ts";
import { type Store, write } from "../store.ts";

const condition = z.strictObject({
  key,
  exists: z.boolean().optional(),
  revision: z.int().optional(),
  value: base64.optional(),
});

const operation = z.union([
  z.strictObject({ get: key })
    .transform(({ get }) => ({ type: "get", key: get } as const)),
  z.strictObject({ put: key, value: base64, lease: z.int().optional() })
    .transform(({ put, ...it }) => ({ type: "put", key: put, ...it } as const)),
  z.strictObject({ delete: key })
    .transform((it) => ({ type: "delete", key: it.delete } as const)),
], "Expected { get }, { put, value } with a base64 value, or { delete }");

const transaction = z.strictObject({
  if: steps(condition),
  then: steps(operation),
  else: steps(operation),
});

export function transactionRoutes(store: Store, bodies: LimitedBodies): Hono {
  return new Hono().post("/txn", async (c) => {
    const body = await bodies.json(c.req.raw, transaction.parse);
    const result = await write(c, store, { type: "txn", ...body }, "txn");
    const { results, revision, succeeded } = result;
    return c.json({ succeeded, revision, results: results.map(resultToJson) });
  });
}

/** Checks the length first, because a long list would be slow to validate. */
function steps<Step extends z.ZodType>(step: Step) {
  return z.array(z.any()).max(KV_LIMITS.maxTxnSteps).pipe(z.array(step))
    .optional();
}

function resultToJson(result: KvOperationResult): object | null {
  if (result.type === "get") return result.item && toJson(result.item);
  const { type: _type, ...fields } = result;
  return fields;
}
