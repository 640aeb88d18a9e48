/**
 * Schemas of the commands and queries of the key-value machine.
 *
 * @module
 */
import * as z from "zod";
import { messageOf, RaftError } from "../../contracts/errors.ts";
import { parserOf } from "../../contracts/state_machine.ts";
import {
  isKvKey,
  isReserved,
  lockKey,
  standsForBytes,
  utf8Length,
  withoutMark,
} from "./key_order.ts";
import {
  KV_LIMITS,
  type KvBatch,
  type KvCommand,
  type KvGetQuery,
  type KvLeaseId,
  type KvOperation,
  type KvPut,
  type KvQuery,
  type KvSingleCommand,
} from "./types.ts";

/** An ordinary or a reserved key. */
const key = z.string().refine(
  (text) => isKvKey(withoutMark(text)),
  `must be well-formed text of 1 to ${KV_LIMITS.maxKeyBytes} bytes`,
);

const writable = key.refine((text) => !text.startsWith(lockKey("")), {
  error: "must not be the key of a lock",
});

/** The value of a key. */
export const value: z.ZodType<Uint8Array> = z.instanceof(Uint8Array).refine(
  (bytes) => bytes.length <= KV_LIMITS.maxValueBytes,
  { error: `must have at most ${KV_LIMITS.maxValueBytes} bytes` },
);

/** The id of a lease, or 0. */
export const leaseOrNone: z.ZodType<KvLeaseId> = z.custom<KvLeaseId>(
  (id) =>
    typeof id === "bigint"
      ? id === BigInt.asIntN(64, id) && !Number.isSafeInteger(Number(id))
      : Number.isSafeInteger(id),
  "must be a safe integer, or a larger bigint of 64 bits",
);
/** The id of a lease. */
export const leaseId: z.ZodType<KvLeaseId> = leaseOrNone.refine(
  (id) => id !== 0,
  "must not be 0",
);
/** A limit of the history. */
export const historyLimit: z.ZodType<number> = z.number().min(0).or(
  z.literal(Infinity),
);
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
 * A prefix or the bound of a range. It can be empty, or longer than any key by
 * one character.
 */
const bound = z.string().refine(
  (text) => standsForBytes(withoutMark(text), KV_LIMITS.maxKeyBytes + 4),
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
// Each option that does not match costs time, so the most common one is first.
const condition = z.union([
  z.strictObject({
    ...comparison,
    field: z.enum(["version", "created", "revision", "lease"]),
    than: leaseOrNone,
  }),
  keyCondition,
  z.strictObject({ ...comparison, field: z.literal("value"), than: value }),
]);

const rangeQuery = z.strictObject({
  type: z.literal("range"),
  ...range,
  revision: revision.optional(),
  limit: z.int().min(0).optional(),
  keysOnly: z.boolean().optional(),
});

const operation = z.discriminatedUnion("type", [
  z.strictObject({
    type: z.literal("put"),
    key: writable,
    value,
    lease: leaseId.optional(),
  }),
  z.strictObject({ type: z.literal("delete"), key: writable }),
  z.strictObject({ type: z.literal("get"), key }),
  z.strictObject({
    type: z.literal("update"),
    key: writable,
    value: value.optional(),
    lease: leaseOrNone.optional(),
  }),
  rangeQuery,
  z.strictObject({
    type: z.literal("deleteRange"),
    ...range,
  }).refine(({ key }) => !isReserved(key), {
    error: "must not remove reserved keys",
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

/** The name of a lock, or of its owner. */
export const name: z.ZodString = z.string().refine(
  (text) =>
    text !== "" && text.isWellFormed() &&
    utf8Length(text) <= KV_LIMITS.maxNameBytes,
  { error: `must be well-formed text of 1 to ${KV_LIMITS.maxNameBytes} bytes` },
);

const single = z.discriminatedUnion("type", [
  z.strictObject({
    type: z.literal("put"),
    key: writable,
    value,
    expect: expectation,
    lease: leaseId.optional(),
  }),
  z.strictObject({
    type: z.literal("delete"),
    key: writable,
    expect: expectation,
  }),
  z.strictObject({
    type: z.literal("txn"),
    if: conditions,
    then: branch,
    else: branch,
    maxResultBytes: revision.max(KV_LIMITS.highestTxnResultBytes).optional(),
  }),
  z.strictObject({
    type: z.literal("grant"),
    ttlMs,
    lease: leaseId.optional(),
  }),
  z.strictObject({ type: z.literal("renew"), lease: leaseId }),
  z.strictObject({
    type: z.literal("revoke"),
    lease: leaseId,
    renewals: z.int().min(0).optional(),
    waiting: z.boolean().optional(),
  }),
  z.strictObject({
    type: z.literal("lock"),
    name,
    owner: name,
    ttlMs,
    wait: z.boolean().optional(),
  }),
  z.strictObject({ type: z.literal("compact"), revision }),
  z.strictObject({
    type: z.literal("startAt"),
    revision: z.int().min(1).max(2 ** 52),
  }),
  z.strictObject({ type: z.literal("identify"), id: z.int().min(1) }),
  z.strictObject({ type: z.literal("setFull"), isFull: z.boolean() }),
  z.strictObject({
    type: z.literal("setHistory"),
    changes: historyLimit,
    bytes: historyLimit,
  }),
]) satisfies z.ZodType<KvSingleCommand>;

const command = z.discriminatedUnion("type", [
  single,
  z.strictObject({
    type: z.literal("batch"),
    commands: z.array(single).max(KV_LIMITS.maxBatchCount),
  }),
]) satisfies z.ZodType<KvCommand>;

const query = z.discriminatedUnion("type", [
  z.strictObject({
    type: z.literal("get"),
    key,
    revision: revision.optional(),
  }),
  z.strictObject({
    type: z.literal("list"),
    prefix: bound.optional(),
    after: bound.optional(),
    limit: z.int().min(1).max(KV_LIMITS.maxListLimit).optional(),
    maxBytes: z.int().min(1).max(KV_LIMITS.maxListBytes).optional(),
    revision: revision.optional(),
  }),
  rangeQuery,
  z.strictObject({ type: z.literal("leases"), lease: leaseId.optional() }),
  z.strictObject({ type: z.literal("leaseIds") }),
  z.strictObject({ type: z.literal("lock"), name }),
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
