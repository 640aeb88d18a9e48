/**
 * The body of `POST /batch` and of its response, as CBOR. The client and the
 * server both use this module, also for the limits of `POST /watches`.
 *
 * A request with reads is `[null, 0, null, query, …]`. A request with writes is
 * `[client, sequence, afterIndex, command, …]`. Each query and each command is
 * a separate byte string, so that a malformed one does not affect the others.
 * The response is `[index, outcome, …]`, with one outcome for each query or
 * command.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  isKvKey,
  KV_LIMITS,
  type KvCommand,
  type KvGetAnswer,
  type KvItem,
  type KvLeaseId,
  type KvLeaseIdsAnswer,
  type KvListAnswer,
  type KvQuery,
  type KvSingleCommand,
  type KvSingleResult,
} from "@balsa/raft/machines/kv";
import {
  decodeCbor,
  decodeStrictCbor,
  encodeCbor,
  encodeCborBriefly,
  messageOf,
  object,
  parseKvCommand,
  parseKvQuery,
  parseWith,
  scanCbor,
  Slab,
  TooLargeError,
} from "../internal/client.ts";
import { KvError } from "./members.ts";

/**
 * Maximum length of a request in bytes: enough for a transaction with four
 * values of the maximum length.
 */
export const MAX_BATCH_BYTES: number = 5 << 20;

/** Maximum number of watches in a request to `POST /watches`. */
export const MAX_WATCH_COUNT: number = 10_000;

/** Maximum length of all watches in a request to `POST /watches`, in bytes. */
export const MAX_WATCHES_BYTES: number = 2 << 20;

/** Media type of the request and the response. */
export const BATCH_TYPE: string = "application/cbor";

/** A request with many queries or many commands. */
export interface BatchRequest {
  /**
   * Identifies a request with commands, so that a retry has no effect.
   * `null` if the request contains queries.
   */
  readonly once: {
    readonly client: string;
    readonly sequence: number;
    /** The `index` of a response that preceded the first attempt. */
    readonly afterIndex?: number | undefined;
  } | null;
  /**
   * At most `KV_LIMITS.maxBatchCount` results of {@linkcode encodeOperation}.
   */
  readonly operations: readonly Uint8Array[];
}

/** Why the server has refused an operation. */
export interface KvRefusal {
  /** Distinguishes the refusal from a result. */
  readonly type: "refused";
  /** The code of the HTTP interface, for example `badKey`. */
  readonly code: string;
  /** A human-readable description. */
  readonly message: string;
}

/** The state of a lease. */
export interface KvLeaseStatus {
  /** The ID of the lease. */
  readonly lease: KvLeaseId;
  /** How long the lease lasts after a renewal, in milliseconds. */
  readonly ttlMs: number;
  /** Time until the lease expires unless it is renewed, in milliseconds. */
  readonly remainingMs: number;
  /** The keys attached to the lease. */
  readonly keys: readonly string[];
}

/** The answer to one query. */
export type BatchAnswer =
  | KvGetAnswer
  | KvListAnswer
  | KvLeaseIdsAnswer
  | { readonly type: "leases"; readonly leases: readonly KvLeaseStatus[] };

/** The outcome of one operation. */
export type KvOutcome = KvSingleResult | BatchAnswer | KvRefusal;

/** The response to a request with many operations. */
export interface BatchResponse {
  /**
   * An index that the member had applied when it responded. It includes all
   * writes that were acknowledged before the request.
   */
  readonly index: number;
  /**
   * One outcome for each operation. `null` marks an operation that was skipped
   * because the response was full, and must be resent. The client resends the
   * first such command in a request of its own.
   */
  readonly outcomes: readonly (KvOutcome | null)[];
}

const integer = z.int().check(z.minimum(0));
const requestSchema = z.tuple(
  [z.nullable(z.string()), integer, z.nullable(integer)],
  z.instanceof(Uint8Array),
);
const REQUEST_LIMITS = { maxDepth: 1, maxItems: KV_LIMITS.maxBatchCount + 4 };
/** Enough for the longest transaction. */
const OPERATION_LIMITS = {
  maxDepth: 3,
  maxItems: 4_096,
  objects: true,
  allScalars: true,
};

const value = z.pipe(
  z.instanceof(Uint8Array),
  z.transform((bytes) =>
    // Copy the value. The decoder returns a view, which would keep the whole
    // response in memory.
    new Uint8Array(bytes)
  ),
);
const lease = z.union([z.int(), z.bigint()]);
const item = object({
  key: z.string(),
  value,
  revision: integer,
  created: integer,
  version: integer,
  lease,
}) satisfies z.ZodMiniType<KvItem>;
const get = object({ type: z.literal("get"), item: z.nullable(item) });
const outcome = z.discriminatedUnion("type", [
  object({ type: z.literal("put"), revision: integer }),
  object({
    type: z.literal("delete"),
    revision: integer,
    deleted: z.boolean(),
  }),
  get,
  object({
    type: z.literal("txn"),
    revision: integer,
    succeeded: z.boolean(),
    results: z.array(z.discriminatedUnion("type", [
      object({ type: z.literal("put"), revision: integer }),
      object({ type: z.literal("delete"), deleted: z.boolean() }),
      get,
    ])),
  }),
  object({
    type: z.literal("list"),
    items: z.array(item),
    next: z.nullable(z.string()),
    revision: integer,
  }),
  object({ type: z.literal("leaseIds"), leases: z.array(lease) }),
  object({
    type: z.literal("leases"),
    leases: z.array(
      object({
        lease,
        ttlMs: integer,
        remainingMs: z.number(),
        keys: z.array(z.string()),
      }),
    ),
  }),
  object({ type: z.literal("conflict"), revision: integer }),
  object({
    type: z.literal("lock"),
    lease: integer,
    token: z.nullable(integer),
  }),
  object({ type: z.literal("locked"), owner: z.string() }),
  object({ type: z.literal("lease"), lease, ttlMs: integer }),
  object({ type: z.literal("noSuchLease"), lease }),
  object({ type: z.literal("leaseFull"), lease }),
  object({ type: z.literal("tooLarge"), bytes: integer }),
  object({
    type: z.literal("revoke"),
    revision: integer,
    deleted: z.array(z.string()),
  }),
  object({
    type: z.literal("refused"),
    code: z.string(),
    message: z.string(),
  }),
]) satisfies z.ZodMiniType<KvOutcome>;
const responseSchema = z.tuple([integer], z.nullable(outcome));

/** The fields whose validation errors have their own error codes. */
const part = object({
  type: z._default(z.string(), ""),
  key: z._default(z.string(), ""),
  value: z.optional(z.instanceof(Uint8Array)),
});
const parts = z._default(z.array(part), []);
const malformed = z.extend(part, { if: parts, then: parts, else: parts });

/**
 * Small operations share buffers, because allocating a buffer takes as long as
 * encoding an operation. The drawback is that one pending operation keeps its
 * whole buffer in memory.
 */
const operationBuffers = new Slab({ maxBytes: 16 << 10, maxShared: 1 << 10 });

/**
 * Encodes a query or a command. Later changes to it have no effect.
 *
 * @throws {Error} If a server could not decode it, and so could not name the
 *   wrong field.
 */
export function encodeOperation(
  operation: KvQuery | KvSingleCommand,
): Uint8Array {
  const bytes = encodeCborBriefly(operation, MAX_BATCH_BYTES);
  scanCbor(bytes, OPERATION_LIMITS);
  return operationBuffers.copy(bytes);
}

export function encodeRequest({ once, operations }: BatchRequest): Uint8Array {
  return encodeCbor([
    once?.client ?? null,
    once?.sequence ?? 0,
    once?.afterIndex ?? null,
    ...operations,
  ]);
}

/**
 * Decodes an untrusted request.
 *
 * @throws {Error} If it is malformed or has too many operations.
 */
export function decodeRequest(bytes: Uint8Array): BatchRequest {
  const [client, sequence, index, ...operations] = parseWith(
    requestSchema,
    decodeStrictCbor(bytes, REQUEST_LIMITS),
  );
  const afterIndex = index ?? undefined;
  return {
    once: client === null ? null : { client, sequence, afterIndex },
    operations,
  };
}

/**
 * Decodes and checks an untrusted query.
 *
 * @throws {KvError} If it is malformed. The error has the code of the HTTP
 *   interface, and its message names the wrong field.
 */
export function decodeQuery(bytes: Uint8Array): KvQuery {
  return decodeOperation(bytes, parseKvQuery);
}

/**
 * Decodes and checks an untrusted command.
 *
 * @throws {KvError} If it is malformed. The error has the code of the HTTP
 *   interface, and its message names the wrong field.
 */
export function decodeCommand(bytes: Uint8Array): KvCommand {
  return decodeOperation(bytes, parseKvCommand);
}

function decodeOperation<T>(
  bytes: Uint8Array,
  parse: (input: unknown) => T,
): T {
  let input: unknown;
  try {
    input = decodeStrictCbor(bytes, OPERATION_LIMITS);
    return parse(input);
  } catch (error) {
    throw malformedError(input, error);
  }
}

/** Creates the error for an operation that cannot be encoded or decoded. */
export function malformedError(
  operation: unknown,
  cause: unknown,
  outcome?: "notAppended",
): KvError {
  const code = cause instanceof TooLargeError
    ? "tooLarge"
    : classifyMalformed(operation);
  const message = messageOf(cause);
  return new KvError({ code, message, outcome, retryable: false }, cause);
}

/** Returns the HTTP API's error code for a malformed operation. */
function classifyMalformed(input: unknown): string {
  const { data } = malformed.safeParse(input);
  if (data === undefined) return "badRequest";
  const { else: other, if: conditions, key, then, type } = data;
  const hasKey = ["put", "delete", "get"].includes(type);
  if (hasKey && !isKvKey(key)) return "badKey";
  const all = [data, ...conditions, ...then, ...other];
  if (all.some(({ value }) => (value?.length ?? 0) > KV_LIMITS.maxValueBytes)) {
    return "tooLarge";
  }
  const isRepeated = [then, other].some((branch) => {
    const writes = branch.filter(({ type }) => type !== "get");
    const keys = writes.map(({ key }) => key).filter(isKvKey);
    return new Set(keys).size < keys.length;
  });
  return isRepeated ? "duplicateKey" : "badRequest";
}

export function encodeResponse({ index, outcomes }: BatchResponse): Uint8Array {
  return encodeCbor([index, ...outcomes]);
}

/**
 * Decodes a response.
 *
 * @throws {Error} If it is malformed.
 */
export function decodeResponse(bytes: Uint8Array): BatchResponse {
  const [index, ...outcomes] = parseWith(responseSchema, decodeCbor(bytes));
  return { index, outcomes };
}
