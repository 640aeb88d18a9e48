/**
 * Transactions and their results as JSON, for `POST /txn` and `kv txn`.
 *
 * @module
 */
import {
  KV_LIMITS,
  type KvKeyOperation,
  type KvOperationResult,
  type KvTxnResult,
  lockKey,
} from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import * as z from "zod";
import {
  anyKey,
  binary,
  itemBody,
  itemSchema,
  leaseId,
  name,
  writableKey,
} from "./schemas.ts";

const value = z.base64("expected base64 with padding")
  .transform((text) => new Uint8Array(Buffer.from(text, "base64")));

const condition = z.strictObject({
  key: anyKey().optional(),
  lock: name.optional()
    .describe("Replaces `key`. The revision is the token, the value the owner"),
  revision: z.int().min(0).optional().describe("0 if the key is missing"),
  exists: z.boolean().optional(),
  value: value.optional(),
}).refine(
  ({ exists, revision, value }) => (exists ?? revision ?? value) !== undefined,
  "expected revision, exists or value",
).refine(
  ({ key, lock }) => (key === undefined) !== (lock === undefined),
  "expected either key or lock",
).transform(({ key, lock = "", ...rest }) => ({
  key: key ?? lockKey(lock),
  ...rest,
}));

// Not a union, whose errors would not name the invalid field.
const operation = z.strictObject({
  put: writableKey().optional(),
  value: value.optional(),
  lease: z.union([z.int(), z.string()]).transform(String).pipe(leaseId())
    .optional(),
  delete: anyKey().optional(),
  get: anyKey().optional(),
}).transform((fields, context): KvKeyOperation => {
  const { delete: removed, get, lease, put, value } = fields;
  const count = Object.keys(fields).length;
  if (put && value && count === (lease === undefined ? 2 : 3)) {
    return { type: "put", key: put, value, lease };
  }
  if (removed && count === 1) return { type: "delete", key: removed };
  if (get && count === 1) return { type: "get", key: get };
  context.addIssue('expected {"put","value"}, {"delete"} or {"get"}');
  return z.NEVER;
});

/** Refuses a list that is too long before its items are checked. */
function steps<Item extends z.ZodType>(item: Item) {
  const { maxTxnSteps } = KV_LIMITS;
  return z.preprocess(
    (list) => Array.isArray(list) ? list.slice(0, maxTxnSteps + 1) : list,
    z.array(item).max(maxTxnSteps),
  ).optional();
}

const resultSchema = z.union([
  itemSchema,
  z.object({
    key: z.string(),
    keyBase64: z.base64().optional(),
    value: z.null(),
  }),
  z.object({ revision: z.int() }),
  z.object({ deleted: z.boolean() }),
]);

export const txnSchema = z.strictObject({
  if: steps(condition),
  then: steps(operation),
  else: steps(operation),
});

export const txnBodySchema = z.object({
  succeeded: z.boolean(),
  revision: z.int(),
  results: z.array(resultSchema),
});

/** Returns the JSON form of a transaction's result. */
export function txnBody(
  txn: z.output<typeof txnSchema>,
  { results, revision, succeeded }: Omit<KvTxnResult, "type">,
): z.infer<typeof txnBodySchema> {
  const branch = succeeded ? txn.then : txn.else;
  const bodies = results.map((it, at) => resultBody(it, branch?.[at]?.key));
  return { succeeded, revision, results: bodies };
}

function resultBody(
  result: KvOperationResult,
  key = "",
): z.infer<typeof resultSchema> {
  if (result.type === "put") return { revision: result.revision };
  if (result.type === "delete") return { deleted: result.deleted };
  const item = result.type === "get" ? result.item : null;
  return item ? itemBody(item) : { key, keyBase64: binary(key), value: null };
}
