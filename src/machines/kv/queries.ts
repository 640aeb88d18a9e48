/**
 * Queries, answers and watches of the key-value machine.
 *
 * @module
 */
import type { KvRange } from "./key_order.ts";

/**
 * The id of a lease: a signed 64-bit integer other than 0, which means no
 * lease. It is a `bigint` only if it is not a safe integer, so equal ids are
 * always `===`. The ids that the store chooses are positive numbers.
 */
export type KvLeaseId = number | bigint;

/** Reads one key. */
export interface KvGet {
  /** The type of the query. */
  readonly type: "get";
  /** The key. */
  readonly key: string;
}

/** Reads one key, optionally at a past revision. */
export interface KvGetQuery extends KvGet {
  /** Reads the state after this revision. Default: the current state. */
  readonly revision?: number | undefined;
}

/** Reads the keys with a common prefix, in the order of their bytes. */
export interface KvList {
  /** The type of the query. */
  readonly type: "list";
  /** The common prefix. Default: none, which selects all keys. */
  readonly prefix?: string | undefined;
  /** Only keys after this one. Use `next` of the previous page. */
  readonly after?: string | undefined;
  /**
   * Number of items, 1 to `KV_LIMITS.maxListLimit`. Without `maxBytes`, only the
   * last page has fewer, and the query fails with `tooLarge` if they exceed
   * `KV_LIMITS.maxListBytes`. Default: as many as fit, and at most 100.
   */
  readonly limit?: number | undefined;
  /**
   * Ends the page early, before its keys and values exceed this many bytes, 1 to
   * `KV_LIMITS.maxListBytes`. The page contains at least one item, even if that
   * item is larger. Default: 1 MiB, unless you pass `limit`.
   */
  readonly maxBytes?: number | undefined;
  /**
   * Reads the state after this revision. Default: the current state. To get all
   * pages from the same state, use `revision` of the first page.
   */
  readonly revision?: number | undefined;
}

/**
 * Reads the keys of a range. Unlike {@linkcode KvList}, it counts all keys, and
 * the size of the answer has no limit.
 */
export interface KvRangeQuery extends KvRange {
  /** The type of the query. */
  readonly type: "range";
  /**
   * Reads the state after this revision, whose changes must be in the history.
   * Default: the current state.
   */
  readonly revision?: number | undefined;
  /** Maximum number of items. Default: all. */
  readonly limit?: number | undefined;
  /**
   * Whether the items have empty values.
   *
   * @default {false}
   */
  readonly keysOnly?: boolean | undefined;
}

/** Reads all leases, or one of them. */
export interface KvLeaseQuery {
  /** The type of the query. */
  readonly type: "leases";
  /** Only this lease. Default: all leases. */
  readonly lease?: KvLeaseId | undefined;
}

/** Reads the ids of all leases. */
export interface KvLeaseIdsQuery {
  /** The type of the query. */
  readonly type: "leaseIds";
}

/** Reads who holds a lock. */
export interface KvLockQuery {
  /** The type of the query. */
  readonly type: "lock";
  /** The name of the lock. */
  readonly name: string;
}

/** A query. */
export type KvQuery =
  | KvGetQuery
  | KvList
  | KvRangeQuery
  | KvLeaseQuery
  | KvLeaseIdsQuery
  | KvLockQuery;

/** A key with its value. */
export interface KvItem {
  /** The key. */
  readonly key: string;
  /** The value. It is a copy, unless the machine shares its values. */
  readonly value: Uint8Array<ArrayBuffer>;
  /** Revision of the key's last write. */
  readonly revision: number;
  /** Revision of the write that created the key. */
  readonly created: number;
  /** Number of writes to the key, including the one that created it. */
  readonly version: number;
  /** The lease that the key belongs to, or 0. */
  readonly lease: KvLeaseId;
}

/** The answer to a {@linkcode KvGetQuery}. */
export interface KvGetAnswer {
  /** The type of the answer. */
  readonly type: "get";
  /** `null` if the key does not exist. */
  readonly item: KvItem | null;
}

/** The answer to a {@linkcode KvList}. */
export interface KvListAnswer {
  /** The type of the answer. */
  readonly type: "list";
  /** Ascending by key. */
  readonly items: readonly KvItem[];
  /**
   * Pass this text as `after` to get the next page. `null` on the last page.
   */
  readonly next: string | null;
  /** The revision of the state that was read. */
  readonly revision: number;
}

/** The answer to a {@linkcode KvRangeQuery}. */
export interface KvRangeAnswer {
  /** The type of the answer. */
  readonly type: "range";
  /** Ascending by key. */
  readonly items: readonly KvItem[];
  /** Number of keys in the range, without regard to `limit`. */
  readonly count: number;
  /** The revision of the store, even if the query reads an earlier revision. */
  readonly revision: number;
}

/** The answer to a read at a revision that is not available. */
export interface KvUnavailable {
  /**
   * `compacted` if the history no longer contains the revision. `future` if the
   * store has not reached it.
   */
  readonly type: "compacted" | "future";
  /** The oldest revision that can be read. */
  readonly oldest: number;
  /** The revision of the store. */
  readonly revision: number;
}

/** A lease with its keys. */
export interface KvLeaseItem {
  /** The id. */
  readonly lease: KvLeaseId;
  /** The TTL in milliseconds. */
  readonly ttlMs: number;
  /** The attached keys, in order. */
  readonly keys: readonly string[];
}

/** The answer to a {@linkcode KvLeaseQuery}. */
export interface KvLeaseAnswer {
  /** The type of the answer. */
  readonly type: "leases";
  /** In the order of their ids. */
  readonly leases: readonly KvLeaseItem[];
}

/** The answer to a {@linkcode KvLeaseIdsQuery}. */
export interface KvLeaseIdsAnswer {
  /** The type of the answer. */
  readonly type: "leaseIds";
  /** Ascending. */
  readonly leases: readonly KvLeaseId[];
}

/** The holder of a lock. */
export interface KvLockHolder {
  /** The name of the holder, as given in its request for the lock. */
  readonly owner: string;
  /** The fencing token: the revision at which the holder acquired the lock. */
  readonly token: number;
  /** The lease of the lock. */
  readonly lease: number;
  /** Number of waiting clients. */
  readonly waiting: number;
}

/** The answer to a {@linkcode KvLockQuery}. */
export interface KvLockAnswer {
  /** The type of the answer. */
  readonly type: "lock";
  /** `null` if no client holds the lock. */
  readonly holder: KvLockHolder | null;
}

/** An answer. Except for `compacted` and `future`, it has the query's `type`. */
export type KvAnswer =
  | KvGetAnswer
  | KvListAnswer
  | KvRangeAnswer
  | KvUnavailable
  | KvLeaseAnswer
  | KvLeaseIdsAnswer
  | KvLockAnswer;

/** Chooses the changes that a watch reports. */
export interface KvWatchFilter {
  /** Only this key. */
  readonly key?: string | undefined;
  /** Only keys with this prefix. Default: all keys. */
  readonly prefix?: string | undefined;
  /** Only keys in this range. */
  readonly range?: KvRange | undefined;
  /**
   * Whether to add the changes of all locks, see `lockKey`.
   *
   * @default {false}
   */
  readonly locks?: boolean | undefined;
  /**
   * Whether changes contain the replaced or removed data.
   *
   * @default {false}
   */
  readonly previous?: boolean | undefined;
}

/** Options of {@linkcode KvMachine.watch}. */
export interface KvWatchOptions extends KvWatchFilter {
  /**
   * Reports the changes after this revision. Default: the current one.
   *
   * If you omit it after a restart, await `member.ready` first, or the watch
   * reports the changes that the member replays.
   */
  readonly after?: number | undefined;
  /** Ends the watch. */
  readonly signal?: AbortSignal | undefined;
}

/** An open watch. */
export interface KvWatcher {
  /** The watch has read all changes up to this revision. */
  readonly last: number;
}

/** A write or a removal of a key, as {@linkcode KvMachine.watch} reports it. */
export type KvChange =
  & (
    | { readonly type: "put"; readonly item: KvItem }
    | { readonly type: "delete"; readonly key: string }
  )
  & {
    /** The item from before this revision, if the watch asks for it. */
    readonly previous?: KvItem | undefined;
  };

/** All watched changes of one revision, in the order of their operations. */
export interface KvRevision {
  /** The revision. */
  readonly revision: number;
  /** At least one change. */
  readonly changes: readonly KvChange[];
}
