/**
 * The route of transactions.
 *
 * @module
 */
import { Problem } from "@balsa/raft/internal";
import { json, refuseOtherMethods, returns } from "@balsa/raft/internal/admin";
import {
  isKvKey,
  KV_LIMITS,
  type KvKeyOperation,
  type KvOperationResult,
  type KvTxn,
  lockKey,
} from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import * as z from "zod";
import { withoutTags } from "./conditions.ts";
import { withStore } from "./middleware.ts";
import { expect } from "./problems.ts";
import { Routes } from "./routes.ts";
import {
  anyKey,
  binary,
  isWritable,
  itemBody,
  itemSchema,
  leaseId,
  lockOf,
  MAX_VALUE_BYTES,
  name,
  writableKey,
  writeHeaders,
  writeQuery,
} from "./schemas.ts";
import { write } from "./store.ts";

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

// A union would not tell which field is wrong.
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

export const transactions: Routes = new Routes(withStore, withoutTags);

transactions.define({
  method: "post",
  path: "/txn",
  summary: "Checks conditions, and reads and writes several keys in one step",
  // Enough for four values of the maximum length. The member does no other work
  // while it parses the JSON.
  limits: { maxBytes: 6 << 20 },
  request: {
    query: writeQuery,
    headers: writeHeaders,
    body: json(
      z.strictObject({
        if: steps(condition),
        then: steps(operation),
        else: steps(operation),
      }),
      "If all conditions hold, `then` runs, and otherwise `else`",
    ),
  },
  responses: returns(z.object({
    succeeded: z.boolean(),
    revision: z.int(),
    results: z.array(resultSchema),
  })),
}, async (c) => {
  const txn = { type: "txn", ...c.req.valid("json") } as const;
  checkTxn(txn);
  const once = c.req.valid("header")["idempotency-key"];
  const result = await write(c, txn, c.req.valid("query"), once);
  const { results, revision, succeeded } = expect(result, "txn");
  const branch = succeeded ? txn.then : txn.else;
  const bodies = results.map((it, at) => resultBody(it, branch?.[at]?.key));
  return c.json({ succeeded, revision, results: bodies }, 200);
});

refuseOtherMethods(transactions);

function resultBody(
  result: KvOperationResult,
  key = "",
): z.infer<typeof resultSchema> {
  if (result.type === "put") return { revision: result.revision };
  if (result.type === "delete") return { deleted: result.deleted };
  const { item } = expect(result, "get");
  return item ? itemBody(item) : { key, keyBase64: binary(key), value: null };
}

/**
 * Checks what the store would accept, but clients may not send over HTTP.
 *
 * @throws {Problem} 400 or 413.
 */
export function checkTxn(txn: KvTxn): void {
  if (txn.maxResultBytes !== undefined) throw refused("maxResultBytes is set");
  for (const condition of txn.if ?? []) {
    if ("field" in condition) throw refused("a condition is on a range");
    checkStep({ ...condition, type: "get" });
    checkValue(condition.value);
  }
  for (const branch of [txn.then ?? [], txn.else ?? []]) {
    const written = new Set<string>();
    for (const step of branch) {
      if (
        step.type !== "get" && step.type !== "put" && step.type !== "delete"
      ) {
        throw refused(`expected put, delete or get, not ${step.type}`);
      }
      checkStep(step);
      if (step.type === "get") continue;
      if (written.has(step.key)) {
        const why = `a branch writes ${JSON.stringify(step.key)} twice`;
        throw refused(why, "duplicateKey");
      }
      written.add(step.key);
    }
  }
}

/**
 * Checks the key and the value of an operation. Of the reserved keys, clients may
 * only read those of locks.
 *
 * @param code The code of the error for a wrong key.
 * @throws {Problem} 400 or 413.
 */
export function checkStep(step: KvKeyOperation, code = "badRequest"): void {
  const { key, type } = step;
  if (type === "put") checkValue(step.value);
  if (type === "put" ? isWritable(key) : isKvKey(key)) return;
  if (type === "get" && lockOf(key) !== undefined) return;
  const why = type === "put"
    ? "is reserved, too long, or not plain UTF-8"
    : "is reserved";
  throw refused(`the key ${JSON.stringify(key.slice(0, 100))} ${why}`, code);
}

function checkValue({ length } = { length: 0 }): void {
  if (length <= MAX_VALUE_BYTES) return;
  const why =
    `a value has ${length} bytes, expected at most ${MAX_VALUE_BYTES}`;
  throw refused(why, "tooLarge", 413);
}

function refused(why: string, code = "badRequest", status = 400): Problem {
  return new Problem(status, code, `Cannot run the operation: ${why}`);
}
