/**
 * The routes of keys and transactions.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import {
  isKvKey,
  KV_LIMITS,
  type KvCommand,
  type KvKeyOperation,
  type KvLeaseId,
  type KvOperation,
  type KvOperationResult,
  type KvQuery,
  type KvResult,
} from "@balsa/raft/machines/kv";
import * as z from "zod";
import { nextTask } from "../util/pause.ts";
import {
  conflict,
  itemBody,
  itemResponse,
  jsonResponse,
  listResponse,
  noSuchKey,
  noSuchLease,
  Problem,
  type Reply,
  unexpected,
  writtenResponse,
} from "./replies.ts";
import {
  conditionOf,
  integerOf,
  jsonOf,
  keyOf,
  limitOf,
  prefixOf,
  readStatus,
  refuseTags,
} from "./request.ts";
import {
  type Call,
  type KvStore,
  parametersOf,
  READ_QUERY,
  WRITE_QUERY,
} from "./store.ts";

const GET_QUERY = [...READ_QUERY, "revision"];
const LIST_QUERY = [...GET_QUERY, "prefix", "after", "limit"];
const PUT_QUERY = [...WRITE_QUERY, "lease"];
/**
 * Maximum length of the JSON of a transaction: enough for four values of the
 * maximum length. A higher limit would block the member for too long, because
 * the member does no other work while it parses the JSON.
 */
const MAX_TXN_BODY_BYTES = 6 << 20;

const key = z.string().refine(isKvKey, {
  error: `expected text of 1 to ${KV_LIMITS.maxKeyBytes} bytes`,
});
const value = z.base64({ error: "expected base64 with padding" }).transform(
  (text) => new Uint8Array(Buffer.from(text, "base64")),
);
const lease = z.int().min(1);
const revision = z.int().min(0);

const condition = z.strictObject({
  key,
  revision: revision.optional(),
  exists: z.boolean().optional(),
  value: value.optional(),
}).refine(
  ({ exists, revision, value }) =>
    exists !== undefined || revision !== undefined || value !== undefined,
  { error: "expected revision, exists or value" },
);

const operation = z.strictObject({
  put: key.optional(),
  delete: key.optional(),
  get: key.optional(),
  value: value.optional(),
  lease: lease.optional(),
}).transform((fields, context): KvKeyOperation => {
  const { get, lease, put, value } = fields;
  const names = [put, fields.delete, get].filter((name) => name !== undefined);
  const hasPutFields = value !== undefined || lease !== undefined;
  if (names.length === 1) {
    if (put !== undefined && value !== undefined) {
      return { type: "put", key: put, value, lease };
    }
    if (put === undefined && !hasPutFields) {
      return get === undefined
        ? { type: "delete", key: fields.delete ?? "" }
        : { type: "get", key: get };
    }
  }
  context.addIssue({
    code: "custom",
    message: 'expected {"put","value"}, {"delete"} or {"get"}',
  });
  return z.NEVER;
});

/** Refuses a list that is too long, before its items are checked. */
const steps = z.custom<unknown[]>(
  (list) => Array.isArray(list) && list.length <= KV_LIMITS.maxTxnSteps,
  { error: `expected a list of at most ${KV_LIMITS.maxTxnSteps} items` },
);
const branch = steps.pipe(z.array(operation)).optional();
const txn = z.strictObject({
  if: steps.pipe(z.array(condition)).optional(),
  then: branch,
  else: branch,
});

/** `GET /kv/{key}` */
export async function getKey(store: KvStore, call: Call): Promise<Reply> {
  const { env, request } = call;
  const key = keyOf(call.path);
  const query = parametersOf(call, GET_QUERY);
  const revision = integerOf(query, "revision");
  // The store checks a query faster if it has no undefined field.
  const question: KvQuery = revision === undefined
    ? { type: "get", key }
    : { type: "get", key, revision };
  // A stale or lease read could be answered immediately. Wait until the server
  // has read the other sockets, because writing many responses in a row needs
  // less processor time.
  if ((query.get("consistency") ?? "linearizable") !== "linearizable") {
    await nextTask();
  }
  const [answer, headers] = await store.read(call, query, question);
  if (answer.type !== "get") throw unexpected(answer.type);
  if (answer.item === null) throw noSuchKey(key, headers);
  const status = readStatus(request, env, answer.item.revision);
  return itemResponse(answer.item, status, headers);
}

/** `GET /kv` */
export async function listKeys(store: KvStore, call: Call): Promise<Reply> {
  const query = parametersOf(call, LIST_QUERY);
  const [answer, headers] = await store.read(call, query, {
    type: "list",
    prefix: prefixOf(query, "prefix"),
    after: prefixOf(query, "after"),
    limit: limitOf(query),
    revision: integerOf(query, "revision"),
  });
  if (answer.type !== "list") throw unexpected(answer.type);
  return listResponse(answer, headers);
}

/** `PUT /kv/{key}` */
export async function putKey(store: KvStore, call: Call): Promise<Reply> {
  const key = keyOf(call.path);
  const query = parametersOf(call, PUT_QUERY);
  const lease = integerOf(query, "lease", 1);
  const expect = conditionOf(call.request, call.env);
  const value = await store.body(call, query);
  // An undefined field would need space in each entry of the log.
  const isPlain = expect === undefined && lease === undefined;
  const command: KvCommand = isPlain
    ? { type: "put", key, value }
    : { type: "put", key, value, expect, lease };
  return written(await store.write(call, query, command));
}

/** `DELETE /kv/{key}` */
export async function deleteKey(store: KvStore, call: Call): Promise<Reply> {
  const key = keyOf(call.path);
  const query = parametersOf(call, WRITE_QUERY);
  const expect = conditionOf(call.request, call.env);
  const command: KvCommand = { type: "delete", key, expect };
  return written(await store.write(call, query, command));
}

/** `POST /txn` */
export async function runTxn(store: KvStore, call: Call): Promise<Reply> {
  const query = parametersOf(call, WRITE_QUERY);
  refuseTags(call.request, call.env);
  const body = await store.body(call, query, MAX_TXN_BODY_BYTES);
  const parsed = jsonOf(body, txn, "run the transaction");
  for (const { value } of parsed.if ?? []) checkValue(value);
  checkWrites(parsed.then);
  checkWrites(parsed.else);
  const result = await store.write(call, query, { type: "txn", ...parsed });
  if (result.type === "noSuchLease") throw noSuchLease(result.lease);
  if (result.type === "leaseFull") throw leaseFull(result.lease);
  if (result.type === "tooLarge") throw resultTooLarge(result.bytes);
  if (result.type !== "txn") throw unexpected(result.type);
  const { revision, succeeded } = result;
  const operations = (succeeded ? parsed.then : parsed.else) ?? [];
  const results = result.results.map((each, at) =>
    resultBody(each, operations[at]?.key)
  );
  return jsonResponse({ succeeded, revision, results });
}

/** Returns the response to a write, or throws if nothing was written. */
export function written(result: KvResult): Reply {
  switch (result.type) {
    case "put":
    case "delete":
      return writtenResponse(result);
    case "conflict":
      throw conflict(result.revision);
    case "noSuchLease":
      throw noSuchLease(result.lease);
    case "leaseFull":
      throw leaseFull(result.lease);
    default:
      throw unexpected(result.type);
  }
}

/**
 * Checks the writes of a branch. The branch must not write a key twice, and
 * must not write the keys of locks. The values must not be too long.
 */
export function checkWrites(operations: readonly KvOperation[] = []): void {
  const written = new Set<string>();
  for (const operation of operations) {
    if (!isKeyOperation(operation)) {
      throw new Problem(
        400,
        "badRequest",
        `Cannot run the transaction: expected put, delete or get, not ${operation.type}`,
      );
    }
    const { key, type } = operation;
    if (type === "get") continue;
    if (type === "put") checkValue(operation.value);
    if (written.has(key)) {
      throw new Problem(
        400,
        "duplicateKey",
        `Cannot run the transaction: a branch writes ${
          JSON.stringify(key)
        } twice`,
      );
    }
    written.add(key);
  }
}

/** Returns true for the operations that clients can use over HTTP. */
function isKeyOperation(operation: KvOperation): operation is KvKeyOperation {
  return ["put", "delete", "get"].includes(operation.type);
}

/** Checks the length of a value, as the server does for a `PUT`. */
function checkValue(value?: Uint8Array): void {
  if (value === undefined || value.length <= KV_LIMITS.maxValueBytes) return;
  throw new Problem(
    413,
    "tooLarge",
    `Cannot run the transaction: a value has ${value.length} bytes, expected at most ${KV_LIMITS.maxValueBytes}`,
  );
}

function leaseFull(lease: KvLeaseId): Problem {
  return new Problem(
    409,
    "leaseFull",
    `Cannot add a key to lease ${lease}: a lease can have ${KV_LIMITS.maxLeaseKeys} keys; use a further lease`,
  );
}

function resultTooLarge(bytes: number): Problem {
  return new Problem(
    413,
    "tooLarge",
    `Cannot run the transaction: it reads values of ${bytes} bytes, expected at most ${KV_LIMITS.maxTxnResultBytes}`,
  );
}

function resultBody(result: KvOperationResult, key?: string): unknown {
  switch (result.type) {
    case "put":
      return { revision: result.revision };
    case "delete":
      return { deleted: result.deleted };
    case "get":
      return result.item === null
        ? { key, value: null }
        : itemBody(result.item);
    default:
      throw unexpected(result.type);
  }
}
