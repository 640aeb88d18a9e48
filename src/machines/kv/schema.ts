/**
 * Schemas of the commands and queries of the key-value machine.
 *
 * @module
 */
import * as z from "zod";
import { messageOf, RaftError } from "../../contracts/errors.ts";
import { parserOf } from "../../contracts/state_machine.ts";
import { isKvKey, utf8Length } from "./key_order.ts";
import {
  KV_LIMITS,
  type KvBatch,
  type KvCommand,
  type KvGetQuery,
  type KvOperation,
  type KvPut,
  type KvQuery,
  type KvSingleCommand,
  type KvTxn,
  LOCK_PREFIX,
} from "./types.ts";

const key = z.string().refine(isKvKey, {
  error: `must be well-formed text of 1 to ${KV_LIMITS.maxKeyBytes} bytes`,
});

const value = z.instanceof(Uint8Array).refine(
  (bytes) => bytes.length <= KV_LIMITS.maxValueBytes,
  { error: `must have at most ${KV_LIMITS.maxValueBytes} bytes` },
);

const id = z.int().min(1);
const revision = z.int().min(0);
const ttlMs = z.int().min(KV_LIMITS.minTtlMs).max(KV_LIMITS.maxTtlMs);
const revisions = z.array(revision).max(KV_LIMITS.maxExpectedRevisions);

const expectation = z.discriminatedUnion("type", [
  z.strictObject({ type: z.literal("any") }),
  z.strictObject({ type: z.literal("revision"), revision: z.int().min(1) }),
  z.strictObject({ type: z.literal("present") }),
  z.strictObject({ type: z.literal("absent") }),
  z.strictObject({ type: z.literal("oneOf"), revisions }),
  z.strictObject({ type: z.literal("noneOf"), revisions }),
]).optional();

const keyCondition = z.strictObject({
  key,
  revision: revision.optional(),
  exists: z.boolean().optional(),
  value: value.optional(),
}).refine(
  ({ exists, revision, value }) =>
    exists !== undefined || revision !== undefined || value !== undefined,
  { error: "must have a revision, exists or value" },
);

/**
 * The bounds of a range are not always keys. They can be empty, or longer than
 * any key by one character.
 */
const bound = z.string().refine(
  (text) =>
    text.isWellFormed() && utf8Length(text) <= KV_LIMITS.maxKeyBytes + 4,
  {
    error: `must be well-formed text of at most ${
      KV_LIMITS.maxKeyBytes + 4
    } bytes`,
  },
);
const range = { key: bound, end: bound.nullable().optional() };
const comparison = {
  ...range,
  is: z.enum(["equal", "notEqual", "greater", "less"]),
};
const condition = z.union([
  keyCondition,
  z.strictObject({ ...comparison, field: z.literal("value"), than: value }),
  z.strictObject({
    ...comparison,
    field: z.enum(["version", "created", "revision", "lease"]),
    than: z.int(),
  }),
]);

const rangeQuery = z.strictObject({
  type: z.literal("range"),
  ...range,
  revision: revision.optional(),
  limit: z.int().min(0).optional(),
});

const operation = z.discriminatedUnion("type", [
  z.strictObject({ type: z.literal("put"), key, value, lease: id.optional() }),
  z.strictObject({ type: z.literal("delete"), key }),
  z.strictObject({ type: z.literal("get"), key }),
  z.strictObject({
    type: z.literal("update"),
    key,
    value: value.optional(),
    lease: z.int().min(0).optional(),
  }),
  rangeQuery,
  z.strictObject({
    type: z.literal("deleteRange"),
    ...range,
    except: z.array(key).max(KV_LIMITS.maxTxnSteps).optional(),
  }),
  z.strictObject({
    type: z.literal("txn"),
    get if() {
      return conditions;
    },
    get then() {
      return branch;
    },
    get else() {
      return branch;
    },
  }),
]);

const WRITES: ReadonlySet<string> = new Set(["put", "update", "delete"]);
const conditions = z.array(condition).max(KV_LIMITS.maxTxnSteps).optional();
const branch: z.ZodOptional<z.ZodType<readonly KvOperation[]>> = z.array(
  operation,
).max(KV_LIMITS.maxTxnSteps).refine(
  (operations) => {
    const keys = operations.flatMap((operation) =>
      operation.type !== "txn" && WRITES.has(operation.type)
        ? [operation.key]
        : []
    );
    return new Set(keys).size === keys.length;
  },
  { error: "must write each key only once" },
).optional();

const lockName = z.string().refine(
  (name) => name !== "" && isKvKey(`${LOCK_PREFIX}${name}`),
  {
    error: `must be well-formed text of 1 to ${
      KV_LIMITS.maxKeyBytes - LOCK_PREFIX.length
    } bytes`,
  },
);

/**
 * Returns true if an operation passes a test. For a transaction, returns true
 * if one of its operations does.
 */
function some(
  operation: KvOperation,
  test: (operation: KvOperation) => boolean,
): boolean {
  if (operation.type !== "txn") return test(operation);
  const { else: other = [], then = [] } = operation;
  return [...then, ...other].some((one) => some(one, test));
}

function readsPast(txn: KvTxn): boolean {
  return some(txn, (one) => one.type === "range" && one.revision !== undefined);
}

const single = z.discriminatedUnion("type", [
  z.strictObject({
    type: z.literal("put"),
    key,
    value,
    expect: expectation,
    lease: id.optional(),
  }),
  z.strictObject({ type: z.literal("delete"), key, expect: expectation }),
  z.strictObject({
    type: z.literal("txn"),
    if: conditions,
    then: branch,
    else: branch,
  }).refine(
    (txn) =>
      !readsPast(txn) ||
      !some(txn, ({ type }) => type !== "range" && type !== "get"),
    { error: "must not write if it reads an earlier revision" },
  ),
  z.strictObject({ type: z.literal("grant"), ttlMs, lease: id.optional() }),
  z.strictObject({ type: z.literal("renew"), lease: id }),
  z.strictObject({
    type: z.literal("revoke"),
    lease: id,
    renewals: z.int().min(0).optional(),
    waiting: z.boolean().optional(),
  }),
  z.strictObject({
    type: z.literal("lock"),
    name: lockName,
    owner: key,
    ttlMs,
    wait: z.boolean().optional(),
  }),
  z.strictObject({ type: z.literal("compact"), revision }),
  z.strictObject({ type: z.literal("startAt"), revision: id.max(2 ** 52) }),
  z.strictObject({ type: z.literal("setFull"), isFull: z.boolean() }),
]) satisfies z.ZodType<KvSingleCommand>;

const command = z.discriminatedUnion("type", [
  single,
  z.strictObject({
    type: z.literal("batch"),
    commands: z.array(single).max(KV_LIMITS.maxBatchCount).refine(
      // The members can have different histories, so the results of these reads
      // could have different sizes. The sizes decide how many commands of the
      // batch run, and this number must be equal on all members.
      (commands) =>
        !commands.some((one) => one.type === "txn" && readsPast(one)),
      { error: "must not read earlier revisions" },
    ),
  }),
]) satisfies z.ZodType<KvCommand>;

const prefix = z.string().max(KV_LIMITS.maxKeyBytes).refine(
  (text) => text === "" || isKvKey(text),
  {
    error: `must be well-formed text of at most ${KV_LIMITS.maxKeyBytes} bytes`,
  },
);

const query = z.discriminatedUnion("type", [
  z.strictObject({
    type: z.literal("get"),
    key,
    revision: revision.optional(),
  }),
  z.strictObject({
    type: z.literal("list"),
    prefix: prefix.optional(),
    after: prefix.optional(),
    limit: z.int().min(1).max(KV_LIMITS.maxListLimit).optional(),
    maxBytes: z.int().min(1).max(KV_LIMITS.maxListBytes).optional(),
    revision: revision.optional(),
  }),
  rangeQuery,
  z.strictObject({ type: z.literal("leases"), lease: id.optional() }),
  z.strictObject({ type: z.literal("leaseIds") }),
  z.strictObject({ type: z.literal("lock"), name: lockName }),
]) satisfies z.ZodType<KvQuery>;

const parseCommand = parserOf<KvCommand>({ "~standard": command["~standard"] });
const parseQuery = parserOf<KvQuery>({ "~standard": query["~standard"] });

/**
 * Parses a command. Throws if `input` is not a valid command. The message of the
 * error is one line, while the message of zod's own error is JSON.
 */
export function parseKvCommand(input: unknown): KvCommand {
  return plainPut(input) ?? plainPuts(input) ?? parseCommand(input);
}

// The next three functions are fast paths for the most common input: a put, a
// batch of puts, and a get. They return the same result as the zod schemas
// above. For any other input they return `undefined`, and the caller uses the
// schema.

function plainPut(input: unknown): KvPut | undefined {
  if (!hasForm(input, "put", 3)) return undefined;
  const { key, value } = input;
  const isValid = typeof key === "string" && isKvKey(key) &&
    value instanceof Uint8Array && value.length <= KV_LIMITS.maxValueBytes;
  return isValid ? { type: "put", key, value } : undefined;
}

function plainPuts(input: unknown): KvBatch | undefined {
  if (!hasForm(input, "batch", 2)) return undefined;
  const { commands: given } = input;
  if (!Array.isArray(given) || given.length > KV_LIMITS.maxBatchCount) {
    return undefined;
  }
  const commands: KvPut[] = [];
  for (let at = 0; at < given.length; at++) {
    const put = plainPut(given[at]);
    if (put === undefined) return undefined;
    commands.push(put);
  }
  return { type: "batch", commands };
}

function plainGet(input: unknown): KvGetQuery | undefined {
  if (!hasForm(input, "get", 2)) return undefined;
  const { key } = input;
  return typeof key === "string" && isKvKey(key)
    ? { type: "get", key }
    : undefined;
}

/**
 * Returns true if `input` is a plain object with the given `type` and exactly
 * `fieldCount` fields.
 */
function hasForm(
  input: unknown,
  type: string,
  fieldCount: number,
): input is Readonly<Record<string, unknown>> {
  return typeof input === "object" && input !== null && "type" in input &&
    input.type === type && Object.getPrototypeOf(input) === Object.prototype &&
    Object.getOwnPropertyNames(input).length === fieldCount;
}

/**
 * Parses a query.
 *
 * @throws {RaftError} `invalidCommand` if `input` is not a valid query.
 */
export function parseKvQuery(input: unknown): KvQuery {
  try {
    return plainGet(input) ?? parseQuery(input);
  } catch (cause) {
    throw new RaftError(
      "invalidCommand",
      `Cannot answer a key-value query: ${messageOf(cause)}`,
      { cause },
    );
  }
}
