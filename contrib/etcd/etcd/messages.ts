/**
 * The message schemas of etcd's v3 API, shared by `protobuf.ts` and `json.ts`.
 *
 * @module
 */
import type { KvLeaseId } from "@balsa/raft/machines/kv";

/**
 * The fields of each message, with their numbers and types. In JSON, each field
 * has its name in snake case. If etcd uses a different name in JSON, that name
 * follows the type. `repeated` marks a list.
 *
 * Integers are JavaScript numbers, which lose precision beyond 2^53. The type
 * `id` is a lossless `int64`, represented like a `KvLeaseId`.
 */
export const MESSAGES = {
  ResponseHeader: {
    clusterId: "1 uint64",
    memberId: "2 uint64",
    revision: "3 int64",
    raftTerm: "4 uint64",
  },
  KeyValue: {
    key: "1 bytes",
    createRevision: "2 int64",
    modRevision: "3 int64",
    version: "4 int64",
    value: "5 bytes",
    lease: "6 id",
  },
  RangeRequest: {
    key: "1 bytes",
    rangeEnd: "2 bytes",
    limit: "3 int64",
    revision: "4 int64",
    sortOrder: "5 SortOrder",
    sortTarget: "6 SortTarget",
    serializable: "7 bool",
    keysOnly: "8 bool",
    countOnly: "9 bool",
    minModRevision: "10 int64",
    maxModRevision: "11 int64",
    minCreateRevision: "12 int64",
    maxCreateRevision: "13 int64",
  },
  RangeResponse: {
    header: "1 ResponseHeader",
    kvs: "2 repeated KeyValue",
    more: "3 bool",
    count: "4 int64",
  },
  PutRequest: {
    key: "1 bytes",
    value: "2 bytes",
    lease: "3 id",
    prevKv: "4 bool",
    ignoreValue: "5 bool",
    ignoreLease: "6 bool",
  },
  PutResponse: { header: "1 ResponseHeader", prevKv: "2 KeyValue" },
  DeleteRangeRequest: {
    key: "1 bytes",
    rangeEnd: "2 bytes",
    prevKv: "3 bool",
  },
  DeleteRangeResponse: {
    header: "1 ResponseHeader",
    deleted: "2 int64",
    prevKvs: "3 repeated KeyValue",
  },
  RequestOp: {
    requestRange: "1 RangeRequest",
    requestPut: "2 PutRequest",
    requestDeleteRange: "3 DeleteRangeRequest",
    requestTxn: "4 TxnRequest",
  },
  ResponseOp: {
    responseRange: "1 RangeResponse",
    responsePut: "2 PutResponse",
    responseDeleteRange: "3 DeleteRangeResponse",
    responseTxn: "4 TxnResponse",
  },
  Compare: {
    result: "1 CompareResult",
    target: "2 CompareTarget",
    key: "3 bytes",
    version: "4 int64",
    createRevision: "5 int64",
    modRevision: "6 int64",
    value: "7 bytes",
    lease: "8 id",
    rangeEnd: "64 bytes",
  },
  TxnRequest: {
    compare: "1 repeated Compare",
    success: "2 repeated RequestOp",
    failure: "3 repeated RequestOp",
  },
  TxnResponse: {
    header: "1 ResponseHeader",
    succeeded: "2 bool",
    responses: "3 repeated ResponseOp",
  },
  CompactionRequest: { revision: "1 int64", physical: "2 bool" },
  CompactionResponse: { header: "1 ResponseHeader" },
  WatchRequest: {
    createRequest: "1 WatchCreateRequest",
    cancelRequest: "2 WatchCancelRequest",
    progressRequest: "3 WatchProgressRequest",
  },
  WatchCreateRequest: {
    key: "1 bytes",
    rangeEnd: "2 bytes",
    startRevision: "3 int64",
    progressNotify: "4 bool",
    filters: "5 repeated FilterType",
    prevKv: "6 bool",
    watchId: "7 id",
    fragment: "8 bool",
  },
  WatchCancelRequest: { watchId: "1 id" },
  WatchProgressRequest: {},
  WatchResponse: {
    header: "1 ResponseHeader",
    watchId: "2 id",
    created: "3 bool",
    canceled: "4 bool",
    compactRevision: "5 int64",
    cancelReason: "6 string",
    fragment: "7 bool",
    events: "11 repeated Event",
  },
  Event: { type: "1 EventType", kv: "2 KeyValue", prevKv: "3 KeyValue" },
  LeaseGrantRequest: { ttl: "1 int64 TTL", id: "2 id ID" },
  LeaseGrantResponse: {
    header: "1 ResponseHeader",
    id: "2 id ID",
    ttl: "3 int64 TTL",
    error: "4 string",
  },
  LeaseRevokeRequest: { id: "1 id ID" },
  LeaseRevokeResponse: { header: "1 ResponseHeader" },
  LeaseKeepAliveRequest: { id: "1 id ID" },
  LeaseKeepAliveResponse: {
    header: "1 ResponseHeader",
    id: "2 id ID",
    ttl: "3 int64 TTL",
  },
  LeaseTimeToLiveRequest: { id: "1 id ID", keys: "2 bool" },
  LeaseTimeToLiveResponse: {
    header: "1 ResponseHeader",
    id: "2 id ID",
    ttl: "3 int64 TTL",
    grantedTtl: "4 int64 grantedTTL",
    keys: "5 repeated bytes",
  },
  LeaseLeasesRequest: {},
  LeaseLeasesResponse: {
    header: "1 ResponseHeader",
    leases: "2 repeated LeaseStatus",
  },
  LeaseStatus: { id: "1 id ID" },
  Member: {
    id: "1 uint64 ID",
    name: "2 string",
    peerUrls: "3 repeated string peerURLs",
    clientUrls: "4 repeated string clientURLs",
    isLearner: "5 bool isLearner",
  },
  MemberListRequest: { linearizable: "1 bool" },
  MemberListResponse: {
    header: "1 ResponseHeader",
    members: "2 repeated Member",
  },
  MemberAddRequest: {
    peerUrls: "1 repeated string peerURLs",
    isLearner: "2 bool isLearner",
  },
  MemberAddResponse: {
    header: "1 ResponseHeader",
    member: "2 Member",
    members: "3 repeated Member",
  },
  /** The requests that remove, update and promote a member. */
  MemberRequest: { id: "1 uint64 ID", peerUrls: "2 repeated string peerURLs" },
  /** The requests and responses without fields. */
  Empty: {},
  HashResponse: { header: "1 ResponseHeader", hash: "2 uint32" },
  HashKVRequest: { revision: "1 int64" },
  HashKVResponse: {
    header: "1 ResponseHeader",
    hash: "2 uint32",
    compactRevision: "3 int64",
  },
  MoveLeaderRequest: { targetId: "1 uint64 targetID" },
  AuthStatusResponse: {
    header: "1 ResponseHeader",
    enabled: "2 bool",
    authRevision: "3 uint64 authRevision",
  },
  StatusRequest: {},
  StatusResponse: {
    header: "1 ResponseHeader",
    version: "2 string",
    dbSize: "3 int64 dbSize",
    leader: "4 uint64",
    raftIndex: "5 uint64 raftIndex",
    raftTerm: "6 uint64 raftTerm",
    raftAppliedIndex: "7 uint64 raftAppliedIndex",
    errors: "8 repeated string",
    dbSizeInUse: "9 int64 dbSizeInUse",
    isLearner: "10 bool isLearner",
    dbSizeQuota: "12 int64 dbSizeQuota",
  },
  SnapshotRequest: {},
  SnapshotResponse: {
    header: "1 ResponseHeader",
    remainingBytes: "2 uint64",
    blob: "3 bytes",
  },
  /** An entry in the database of etcd. */
  Lease: { id: "1 id ID", ttl: "2 int64 TTL" },
  AlarmRequest: {
    action: "1 AlarmAction",
    memberId: "2 uint64 memberID",
    alarm: "3 AlarmType",
  },
  AlarmResponse: {
    header: "1 ResponseHeader",
    alarms: "2 repeated AlarmMember",
  },
  AlarmMember: { memberId: "1 uint64 memberID", alarm: "2 AlarmType" },
  AuthenticateRequest: { name: "1 string", password: "2 string" },
  AuthenticateResponse: { header: "1 ResponseHeader", token: "2 string" },
  LockRequest: { name: "1 bytes", lease: "2 id" },
  LockResponse: { header: "1 ResponseHeader", key: "2 bytes" },
  UnlockRequest: { key: "1 bytes" },
  UnlockResponse: { header: "1 ResponseHeader" },
  LeaderKey: {
    name: "1 bytes",
    key: "2 bytes",
    rev: "3 int64",
    lease: "4 id",
  },
  CampaignRequest: { name: "1 bytes", lease: "2 id", value: "3 bytes" },
  CampaignResponse: { header: "1 ResponseHeader", leader: "2 LeaderKey" },
  ProclaimRequest: { leader: "1 LeaderKey", value: "2 bytes" },
  ProclaimResponse: { header: "1 ResponseHeader" },
  LeaderRequest: { name: "1 bytes" },
  LeaderResponse: { header: "1 ResponseHeader", kv: "2 KeyValue" },
  ResignRequest: { leader: "1 LeaderKey" },
  ResignResponse: { header: "1 ResponseHeader" },
  HealthCheckRequest: { service: "1 string" },
  HealthCheckResponse: { status: "1 ServingStatus" },
} as const;

/** The values of each enumeration, in the order of their numbers. */
const ENUMS = {
  SortOrder: ["NONE", "ASCEND", "DESCEND"],
  SortTarget: ["KEY", "VERSION", "CREATE", "MOD", "VALUE"],
  CompareResult: ["EQUAL", "GREATER", "LESS", "NOT_EQUAL"],
  CompareTarget: ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"],
  FilterType: ["NOPUT", "NODELETE"],
  EventType: ["PUT", "DELETE"],
  AlarmAction: ["GET", "ACTIVATE", "DEACTIVATE"],
  AlarmType: ["NONE", "NOSPACE", "CORRUPT"],
  ServingStatus: ["UNKNOWN", "SERVING", "NOT_SERVING"],
} as const;

type Messages = typeof MESSAGES;
type Enums = typeof ENUMS;

/** The name of a message. */
export type MessageName = keyof Messages;

/** The value of a field with this type. */
type Value<T> = T extends "int64" | "uint64" | "uint32" ? number
  : T extends "id" ? KvLeaseId
  : T extends "bytes" ? Uint8Array
  : T extends "string" ? string
  : T extends "bool" ? boolean
  : T extends keyof Enums ? Enums[T][number]
  : T extends MessageName ? Message<T>
  : never;

/** The value to send in a field with this type. */
type Sent<T> = T extends MessageName ? Reply<T> : Value<T>;

/** The type of a field without its number and its name in JSON. */
type FieldType<F> = F extends `${number} repeated ${infer T} ${string}` ? [T]
  : F extends `${number} repeated ${infer T}` ? [T]
  : F extends `${number} ${infer T} ${string}` ? T
  : F extends `${number} ${infer T}` ? T
  : never;

/**
 * A received message. Absent fields have their protobuf defaults, and absent
 * messages are `undefined`.
 */
export type Message<N extends MessageName> = {
  readonly [K in keyof Messages[N]]: FieldType<Messages[N][K]> extends [infer T]
    ? readonly Value<T>[]
    : FieldType<Messages[N][K]> extends infer T
      ? T extends MessageName ? Message<T> | undefined : Value<T>
    : never;
};

/** A message to send. Missing fields are not sent. */
export type Reply<N extends MessageName> = {
  readonly [K in keyof Messages[N]]?:
    | (FieldType<Messages[N][K]> extends [infer T] ? readonly Sent<T>[]
      : Sent<FieldType<Messages[N][K]>>)
    | undefined;
};

/** A field as the codecs use it. */
export interface Field {
  /** The name in {@linkcode Message}. */
  readonly name: string;
  readonly jsonName: string;
  readonly number: number;
  readonly type: string;
  readonly isList: boolean;
  /** The fields, if the type is a message. */
  readonly fields: readonly Field[] | undefined;
  /** The values, if the type is an enumeration. */
  readonly values: readonly string[] | undefined;
}

const tables = new Map<string, Field[]>();
const enums: ReadonlyMap<string, readonly string[]> = new Map(
  Object.entries(ENUMS),
);
// Messages are mutually recursive, so create all tables before filling them.
for (const name of Object.keys(MESSAGES)) tables.set(name, []);
for (const [name, fields] of Object.entries(MESSAGES)) {
  tables.get(name)?.push(
    ...Object.entries<string>(fields).map(([name, spec]) => {
      const words = spec.split(" ");
      const isList = words[1] === "repeated";
      const [type = "", jsonName = snakeCase(name)] = words.slice(
        isList ? 2 : 1,
      );
      return {
        name,
        jsonName,
        number: Number(words[0]),
        type,
        isList,
        fields: tables.get(type),
        values: enums.get(type),
      };
    }),
  );
}

function snakeCase(name: string): string {
  return name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
}

/** Returns the fields of a message, ascending by number. */
export function fieldsOf(name: MessageName): readonly Field[] {
  return tables.get(name) ?? [];
}

const NO_BYTES = new Uint8Array();

/** Returns the protobuf default of a field. */
export function missing({ fields, isList, type, values }: Field): unknown {
  if (isList) return [];
  if (fields !== undefined) return undefined;
  if (values !== undefined) return values[0];
  if (type === "bytes") return NO_BYTES;
  if (type === "string") return "";
  return type === "bool" ? false : 0;
}

/** Converts to a signed 64-bit ID, which is a number if that is lossless. */
export function toId(integer: bigint): KvLeaseId {
  const id = BigInt.asIntN(64, integer);
  return Number.isSafeInteger(Number(id)) ? Number(id) : id;
}

/** Returns true for a default value, which encoders omit. */
export function isDefault({ values }: Field, value: unknown): boolean {
  return value === undefined || value === 0 || value === "" ||
    value === false || value === values?.[0] ||
    value instanceof Uint8Array && value.length === 0;
}
