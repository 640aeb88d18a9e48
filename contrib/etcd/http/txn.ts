/**
 * The transaction route.
 *
 * @module
 */
import {
  isKvKey,
  type KvKeyOperation,
  type KvTxn,
} from "@balsa/raft/machines/kv";
import {
  json,
  Problem,
  refuseOtherMethods,
  returns,
} from "../internal/server.ts";
import { withoutTags } from "./conditions.ts";
import { withStore } from "./middleware.ts";
import { write } from "./operations.ts";
import { expect } from "./problems.ts";
import { Routes } from "./routes.ts";
import {
  isWritable,
  MAX_VALUE_BYTES,
  parseLockKey,
  writeHeaders,
  writeQuery,
} from "./schemas.ts";
import { txnBody, txnBodySchema, txnSchema } from "./txn_format.ts";

export const transactions = new Routes(withStore, withoutTags);

transactions.define({
  method: "post",
  path: "/txn",
  summary: "Runs an atomic transaction",
  // Enough for four values of the maximum length. Parsing the JSON blocks the
  // member.
  limits: { maxBytes: 6 << 20 },
  request: {
    query: writeQuery,
    headers: writeHeaders,
    body: json(
      txnSchema,
      "If all conditions hold, `then` runs, and otherwise `else`",
    ),
  },
  responses: returns(txnBodySchema),
}, async (c) => {
  const txn = { type: "txn", ...c.req.valid("json") } as const;
  checkTxn(txn);
  const once = c.req.valid("header")["idempotency-key"];
  const result = await write(c, txn, c.req.valid("query"), once);
  return c.json(txnBody(txn, expect(result, "txn")), 200);
});

refuseOtherMethods(transactions);

/**
 * Enforces the restrictions of the HTTP API, which is stricter than the store.
 *
 * @throws {Problem} 400 or 413.
 */
export function checkTxn(txn: KvTxn): void {
  if (txn.maxResultBytes !== undefined) throw refused("maxResultBytes is set");
  for (const condition of txn.if ?? []) {
    if ("field" in condition) throw refused("a condition is on a range");
    checkStep({ type: "get", key: condition.key });
    if (condition.value !== undefined) checkValue(condition.value);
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
 * Checks the key and the value of an operation. Of the reserved keys, clients
 * may only read those of locks.
 *
 * @param code The code of the error for a wrong key.
 * @throws {Problem} 400 or 413.
 */
export function checkStep(step: KvKeyOperation, code = "badRequest"): void {
  const { key, type } = step;
  if (type === "put") checkValue(step.value);
  if (type === "put" ? isWritable(key) : isKvKey(key)) return;
  if (type === "get" && parseLockKey(key) !== undefined) return;
  const why = type === "put"
    ? "is reserved, too long, or not plain UTF-8"
    : "is reserved";
  throw refused(`the key ${JSON.stringify(key.slice(0, 100))} ${why}`, code);
}

function checkValue({ length }: Uint8Array): void {
  if (length <= MAX_VALUE_BYTES) return;
  const why =
    `a value has ${length} bytes, expected at most ${MAX_VALUE_BYTES}`;
  throw refused(why, "tooLarge", 413);
}

function refused(why: string, code = "badRequest", status = 400): Problem {
  return new Problem(status, code, `Cannot run the operation: ${why}`);
}
