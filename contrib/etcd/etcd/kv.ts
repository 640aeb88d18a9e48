/**
 * The `KV` service: ranges, writes, transactions and compaction.
 *
 * @module
 */
import {
  KV_LIMITS,
  type KvComparison,
  type KvItem,
  type KvOperation,
  type KvOperationResult,
  type KvRangeAnswer,
  type KvRangeQuery,
  type KvTxn,
} from "@balsa/raft/machines/kv";
import { etcdError } from "./errors.ts";
import { parseKey, parseRange } from "./keys.ts";
import type { Message, Reply } from "./messages.ts";
import { type Format, type Method, Turns, unary } from "./service.ts";
import { type EtcdStore, keyValue, unexpected } from "./store.ts";
import { checkSize, checkWrites } from "./txn_checks.ts";

type Request = Message<"RequestOp">;

/**
 * Keys to read or encode before yielding to the event loop, so that large
 * ranges do not delay heartbeats.
 */
const KEYS_PER_TURN = 2_000;
/**
 * etcd does not limit what a transaction reads, so allow as much as possible.
 */
const UNLIMITED = { maxResultBytes: KV_LIMITS.highestTxnResultBytes } as const;

export function kvMethods(store: EtcdStore): Readonly<Record<string, Method>> {
  const turns = new Turns(KEYS_PER_TURN);
  return {
    Range: {
      type: "unary",
      respond: (format, data, caller) =>
        range(store, format, data, async () => {
          await turns.take(KEYS_PER_TURN);
          caller.signal.throwIfAborted();
        }),
    },
    Put: unary("PutRequest", "PutResponse", (request) => put(store, request)),
    DeleteRange: unary(
      "DeleteRangeRequest",
      "DeleteRangeResponse",
      (request) => deleteRange(store, request),
    ),
    Txn: unary("TxnRequest", "TxnResponse", (request) => txn(store, request)),
    Compact: unary(
      "CompactionRequest",
      "CompactionResponse",
      (request) => compact(store, request),
    ),
  };
}

/**
 * @param pause Called before each part of a long range. Rejects if the client
 *   no longer waits.
 */
async function range<D>(
  store: EtcdStore,
  format: Format<D>,
  data: D,
  pause: () => Promise<void>,
): Promise<D> {
  const request = format.decode("RangeRequest", data);
  const answer = await readRange(store, request, pause);
  const { count, revision } = answer;
  const { items, more } = selectPage(request, answer);
  const header = store.header(revision);
  const encode = (message: Reply<"RangeResponse">) =>
    format.encode("RangeResponse", message);
  const kvsFrom = (start: number) =>
    items.slice(start, start + KEYS_PER_TURN)
      .map((item) => keyValue(item, request.keysOnly));
  if (items.length <= KEYS_PER_TURN) {
    return encode({ header, kvs: kvsFrom(0), more, count });
  }
  const parts = [encode({ header })];
  for (let at = 0; at < items.length; at += KEYS_PER_TURN) {
    await pause();
    parts.push(encode({ kvs: kvsFrom(at) }));
  }
  await pause();
  return format.join([...parts, encode({ more, count })]);
}

async function readRange(
  store: EtcdStore,
  request: Message<"RangeRequest">,
  pause: () => Promise<void>,
): Promise<KvRangeAnswer> {
  const query = rangeQuery(request);
  const { limit = Number.MAX_SAFE_INTEGER, revision } = query;
  const consistency = request.serializable ? "stale" : "linearizable";
  const most = revision === undefined ? Math.min(limit, KEYS_PER_TURN) : limit;
  const answer = await store.read({ ...query, limit: most }, consistency);
  if (answer.type !== "range") throw unexpected(answer);
  if (answer.items.length === Math.min(limit, answer.count)) return answer;
  // The range is long. Capture its current keys, and read them in steps.
  const { machine } = store;
  const now = machine.query({ ...query, limit: 0 });
  if (now.type !== "range") throw unexpected(now);
  const items: KvItem[] = [];
  for (const item of machine.entries(query)) {
    if (items.length === limit) break;
    items.push(item);
    if (items.length % KEYS_PER_TURN === 0) await pause();
  }
  return { ...now, items };
}

async function put(
  store: EtcdStore,
  request: Message<"PutRequest">,
): Promise<Reply<"PutResponse">> {
  const operation = putOperation(request);
  if (operation.type === "put") {
    const result = await store.propose(operation);
    if (result.type !== "put") throw unexpected(result);
    return { header: store.header(result.revision) };
  }
  const result = await store.propose({
    type: "txn",
    then: [operation],
    ...UNLIMITED,
  });
  if (result.type !== "txn") throw unexpected(result);
  return withHeader(store, putResponse(result.results[0]));
}

async function deleteRange(
  store: EtcdStore,
  request: Message<"DeleteRangeRequest">,
): Promise<Reply<"DeleteRangeResponse">> {
  const operation = deleteOperation(request);
  const result = await store.propose({ type: "txn", then: [operation] });
  if (result.type !== "txn") throw unexpected(result);
  return withHeader(store, deleteResponse(request, result.results[0]));
}

async function txn(
  store: EtcdStore,
  request: Message<"TxnRequest">,
): Promise<Reply<"TxnResponse">> {
  checkSize(request);
  const operation = txnOperation(request);
  checkWrites(request.success);
  checkWrites(request.failure);
  const result = await store.propose({ ...operation, ...UNLIMITED });
  if (result.type !== "txn") throw unexpected(result);
  return withHeader(store, txnResponse(request, result));
}

/** Fills in the top-level header, leaving those of nested responses alone. */
function withHeader<
  A extends { readonly header?: Reply<"ResponseHeader"> | undefined },
>(store: EtcdStore, answer: A): A {
  return { ...answer, header: store.header(answer.header?.revision) };
}

async function compact(
  store: EtcdStore,
  { revision }: Message<"CompactionRequest">,
): Promise<Reply<"CompactionResponse">> {
  await store.catchUp();
  if (revision > store.machine.revision) throw etcdError("future");
  if (revision <= compactedAt(store)) throw etcdError("compacted");
  await store.propose({ type: "compact", revision: revision - 1 });
  return { header: store.header() };
}

/**
 * Returns the revision of the last compaction, or 0. In etcd, a watch that
 * starts at this revision includes its changes, whereas the history holds only
 * those after `oldestRevision`. Hence the `+ 1`, even if no command has used
 * that revision yet.
 */
export function compactedAt({ machine }: EtcdStore): number {
  return machine.oldestRevision === 0 ? 0 : machine.oldestRevision + 1;
}

function rangeQuery(request: Message<"RangeRequest">): KvRangeQuery {
  const { countOnly, key, limit, rangeEnd, revision } = request;
  return {
    type: "range",
    ...parseRange(key, rangeEnd),
    ...revision > 0 ? { revision: safe(revision) } : {},
    ...request.keysOnly && request.sortTarget !== "VALUE"
      ? { keysOnly: true }
      : {},
    ...countOnly
      ? { limit: 0 }
      : limit > 0 && !isSelective(request)
      ? { limit: safe(limit) }
      : {},
  };
}

/**
 * Returns true if the request filters or sorts the keys before it applies the
 * limit.
 */
function isSelective(request: Message<"RangeRequest">): boolean {
  const { sortOrder, sortTarget } = request;
  return sortOrder === "DESCEND" || sortTarget !== "KEY" ||
    request.minModRevision !== 0 || request.maxModRevision !== 0 ||
    request.minCreateRevision !== 0 || request.maxCreateRevision !== 0;
}

function rangeResponse(
  request: Message<"RangeRequest">,
  answer: KvRangeAnswer,
): Reply<"RangeResponse"> {
  const { items, more } = selectPage(request, answer);
  return {
    header: { revision: answer.revision },
    kvs: items.map((item) => keyValue(item, request.keysOnly)),
    more,
    count: answer.count,
  };
}

/** Returns the items of a response, and whether the limit left some out. */
function selectPage(
  request: Message<"RangeRequest">,
  { count, items }: KvRangeAnswer,
): { readonly items: readonly KvItem[]; readonly more: boolean } {
  const { countOnly, limit } = request;
  if (countOnly) return { items: [], more: false };
  const found = isSelective(request) ? select(request, items) : items;
  const most = limit > 0 ? limit : Infinity;
  const isCut = isSelective(request) ? found.length > most : count > most;
  return { items: found.slice(0, most), more: isCut };
}

/** Filters and sorts items. Ties keep their order. */
function select(
  request: Message<"RangeRequest">,
  items: readonly KvItem[],
): readonly KvItem[] {
  const { sortOrder, sortTarget } = request;
  const found = items.filter(({ created, revision }) =>
    isWithin(revision, request.minModRevision, request.maxModRevision) &&
    isWithin(created, request.minCreateRevision, request.maxCreateRevision)
  );
  if (sortTarget !== "KEY") {
    found.sort((left, right) => ORDERS[sortTarget](left, right));
  }
  return sortOrder === "DESCEND" ? found.reverse() : found;
}

const ORDERS = {
  VERSION: (left: KvItem, right: KvItem) => left.version - right.version,
  CREATE: (left: KvItem, right: KvItem) => left.created - right.created,
  MOD: (left: KvItem, right: KvItem) => left.revision - right.revision,
  VALUE: ({ value: left }: KvItem, { value: right }: KvItem) => {
    const at = left.findIndex((byte, index) => byte !== right[index]);
    return at === -1
      ? left.length - right.length
      : (left[at] ?? 0) - (right[at] ?? -1);
  },
} as const;

function isWithin(revision: number, least: number, most: number): boolean {
  return (least === 0 || revision >= least) && (most === 0 || revision <= most);
}

/**
 * Returns the operation for a write. If the response must contain the previous
 * value, the operation is a transaction that reads it first.
 */
function putOperation(
  request: Message<"PutRequest">,
): Extract<KvOperation, { readonly type: "put" | "update" | "txn" }> {
  const { ignoreLease, ignoreValue, lease, prevKv, value } = request;
  if (request.key.length === 0) throw etcdError("emptyKey");
  if (ignoreValue && value.length > 0) throw etcdError("valueProvided");
  if (ignoreLease && request.lease !== 0) throw etcdError("leaseProvided");
  const key = parseKey(request.key);
  const write = ignoreValue || ignoreLease
    ? {
      type: "update",
      key,
      ...ignoreValue ? {} : { value },
      ...ignoreLease ? {} : { lease },
    } as const
    : { type: "put", key, value, ...lease === 0 ? {} : { lease } } as const;
  return prevKv
    ? { type: "txn", then: [{ type: "range", key }, write] }
    : write;
}

function putResponse(result?: KvOperationResult): Reply<"PutResponse"> {
  if (result?.type === "put") return { header: { revision: result.revision } };
  if (result?.type !== "txn") throw unexpectedOperation(result);
  const [before] = result.results;
  const [item] = before?.type === "range" ? before.items : [];
  return {
    header: { revision: result.revision },
    prevKv: item === undefined ? undefined : keyValue(item),
  };
}

function deleteOperation(
  { key, rangeEnd }: Message<"DeleteRangeRequest">,
): KvOperation {
  return { type: "deleteRange", ...parseRange(key, rangeEnd) };
}

function deleteResponse(
  { prevKv }: Message<"DeleteRangeRequest">,
  result?: KvOperationResult,
): Reply<"DeleteRangeResponse"> {
  if (result?.type !== "deleteRange") throw unexpectedOperation(result);
  const { removed, revision } = result;
  return {
    header: { revision },
    deleted: removed.length,
    prevKvs: prevKv ? removed.map((item) => keyValue(item)) : [],
  };
}

function txnOperation(
  { compare, failure, success }: Message<"TxnRequest">,
): KvTxn {
  return {
    type: "txn",
    if: compare.map(toComparison),
    then: success.map(toOperation),
    else: failure.map(toOperation),
  };
}

function toOperation(request: Request): KvOperation {
  const { requestDeleteRange, requestPut, requestRange, requestTxn } = request;
  if (requestRange !== undefined) return rangeQuery(requestRange);
  if (requestPut !== undefined) return putOperation(requestPut);
  if (requestDeleteRange !== undefined) {
    return deleteOperation(requestDeleteRange);
  }
  if (requestTxn !== undefined) return txnOperation(requestTxn);
  throw etcdError("keyNotFound");
}

const RELATIONS = {
  EQUAL: "equal",
  NOT_EQUAL: "notEqual",
  GREATER: "greater",
  LESS: "less",
} as const;

function toComparison(compare: Message<"Compare">): KvComparison {
  const { key, rangeEnd, result, target } = compare;
  const range = { ...parseRange(key, rangeEnd), is: RELATIONS[result] };
  switch (target) {
    case "VERSION":
      return { ...range, field: "version", than: safe(compare.version) };
    case "CREATE":
      return { ...range, field: "created", than: safe(compare.createRevision) };
    case "MOD":
      return { ...range, field: "revision", than: safe(compare.modRevision) };
    case "LEASE":
      return { ...range, field: "lease", than: compare.lease };
    case "VALUE":
      return { ...range, field: "value", than: compare.value };
  }
}

function txnResponse(
  { failure, success }: Message<"TxnRequest">,
  { results, revision, succeeded }: Extract<
    KvOperationResult,
    { readonly type: "txn" }
  >,
): Reply<"TxnResponse"> {
  const responses = (succeeded ? success : failure).map((request, at) =>
    operationResponse(request, results[at])
  );
  return { header: { revision }, succeeded, responses };
}

function operationResponse(
  request: Request,
  result?: KvOperationResult,
): Reply<"ResponseOp"> {
  const { requestDeleteRange, requestPut, requestRange, requestTxn } = request;
  if (requestPut !== undefined) {
    return { responsePut: putResponse(result) };
  }
  if (requestDeleteRange !== undefined) {
    const response = deleteResponse(requestDeleteRange, result);
    return { responseDeleteRange: response };
  }
  if (requestRange !== undefined && result?.type === "range") {
    return { responseRange: rangeResponse(requestRange, result) };
  }
  if (requestTxn !== undefined && result?.type === "txn") {
    return { responseTxn: { ...txnResponse(requestTxn, result), header: {} } };
  }
  throw unexpectedOperation(result);
}

function unexpectedOperation(result?: KvOperationResult): Error {
  return new Error(
    `Cannot build the response: unexpected result ${result?.type}`,
  );
}

/** Clamps to a safe integer, which covers every number in the store. */
function safe(value: number): number {
  const most = Number.MAX_SAFE_INTEGER;
  return Math.max(-most, Math.min(value, most));
}
