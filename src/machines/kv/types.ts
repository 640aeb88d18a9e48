/**
 * Commands of the key-value machine and their results.
 *
 * @module
 */
import type { KvRange } from "./key_order.ts";
import type {
  KvGet,
  KvGetAnswer,
  KvItem,
  KvLeaseId,
  KvRangeAnswer,
  KvRangeQuery,
  KvUnavailable,
} from "./queries.ts";

export type { KvRange } from "./key_order.ts";
export * from "./limits.ts";
export type * from "./queries.ts";

/** A condition on a key. If it does not hold, the command is not applied. */
export type KvExpectation =
  /** Always holds. */
  | { readonly type: "any" }
  /** The last write of the key has this revision. It must be at least 1. */
  | { readonly type: "revision"; readonly revision: number }
  /** The key exists. */
  | { readonly type: "present" }
  /** The key does not exist. */
  | { readonly type: "absent" }
  /**
   * The last write of the key has one of these revisions. 0 means that the key
   * does not exist. The list has at most `KV_LIMITS.maxExpectedRevisions`
   * items. With an empty list, the condition never holds.
   */
  | { readonly type: "oneOf"; readonly revisions: readonly number[] }
  /**
   * The opposite of `oneOf`. With an empty list, the condition always holds.
   */
  | { readonly type: "noneOf"; readonly revisions: readonly number[] };

/** Writes a value. */
export interface KvPut {
  /** The type of the command. */
  readonly type: "put";
  /** 1 to `KV_LIMITS.maxKeyBytes` bytes, see `isKvKey`. */
  readonly key: string;
  /** At most `KV_LIMITS.maxValueBytes` bytes. */
  readonly value: Uint8Array;
  /** The condition for the write. Default: `any`. */
  readonly expect?: KvExpectation | undefined;
  /**
   * The lease that the key belongs to. When the lease ends, the key is removed.
   * Default: no lease. A later write without `lease` detaches the key from its
   * lease. The key then remains when the lease ends.
   */
  readonly lease?: KvLeaseId | undefined;
}

/** Removes a key. Succeeds even if the key does not exist. */
export interface KvDelete {
  /** The type of the command. */
  readonly type: "delete";
  /** 1 to `KV_LIMITS.maxKeyBytes` bytes, see `isKvKey`. */
  readonly key: string;
  /** The condition for the removal. Default: `any`. */
  readonly expect?: KvExpectation | undefined;
}

/**
 * Reads and writes several keys in one step. If all conditions hold, the
 * operations of `then` are carried out, otherwise those of `else`. Later
 * operations see the effects of earlier ones. All writes have the same
 * revision. Each list has at most `KV_LIMITS.maxTxnSteps` items. The
 * operations together may read at most `maxResultBytes`, and visit at most
 * `KV_LIMITS.maxTxnVisits` keys.
 *
 * An operation can be a transaction, too. All conditions, including those of
 * inner transactions, see the state before the first operation.
 */
export interface KvTxn {
  /** The type of the command. */
  readonly type: "txn";
  /** The conditions. Default: none, so `then` is carried out. */
  readonly if?: readonly KvCondition[] | undefined;
  /** Default: no operations. Each key may be written only once. */
  readonly then?: readonly KvOperation[] | undefined;
  /** Default: no operations. Each key may be written only once. */
  readonly else?: readonly KvOperation[] | undefined;
  /**
   * Maximum size of the data that the transaction reads, in bytes, up to
   * `KV_LIMITS.highestTxnResultBytes`. Inner transactions share the limit of the
   * outermost one. Default: `KV_LIMITS.maxTxnResultBytes`.
   */
  readonly maxResultBytes?: number | undefined;
}

/** A condition of a transaction. */
export type KvCondition = KvKeyCondition | KvComparison;

/**
 * A condition on one key. All fields must hold, and at least one is required.
 */
export interface KvKeyCondition {
  /** The key. */
  readonly key: string;
  /** Revision of the key's last write, or 0 if the key does not exist. */
  readonly revision?: number | undefined;
  /** Whether the key exists. */
  readonly exists?: boolean | undefined;
  /** The value of the key. If the key does not exist, the condition fails. */
  readonly value?: Uint8Array | undefined;
}

/**
 * Compares a field of all keys in a range with a constant. All comparisons must
 * hold. If the range has no keys, the numeric fields count as 0, and a
 * comparison with the field `value` fails.
 */
export interface KvComparison extends KvRange {
  /**
   * The field. `value` is compared by its bytes. The others are numbers, see
   * {@linkcode KvItem}.
   */
  readonly field: "version" | "created" | "revision" | "lease" | "value";
  /** How the field must relate to `than`. */
  readonly is: "equal" | "notEqual" | "greater" | "less";
  /** Bytes for the field `value`, and an integer for the others. */
  readonly than: number | bigint | Uint8Array;
}

/** An operation of a transaction on one key. */
export type KvKeyOperation =
  | Omit<KvPut, "expect">
  | Omit<KvDelete, "expect">
  | KvGet;

/** An operation of a transaction. */
export type KvOperation =
  | KvKeyOperation
  | KvUpdate
  | KvRangeQuery
  | KvDeleteRange
  | KvTxn;

/**
 * Changes the value of an existing key, its lease, or both. If the key did not
 * exist before the transaction, the result is `noSuchKey`.
 */
export interface KvUpdate {
  /** The type of the operation. */
  readonly type: "update";
  /** The key. */
  readonly key: string;
  /** The new value, as in {@linkcode KvPut}. Default: the current value. */
  readonly value?: Uint8Array | undefined;
  /** The new lease, or 0 for none. Default: the current lease. */
  readonly lease?: KvLeaseId | undefined;
}

/** Removes all keys of a range. */
export interface KvDeleteRange extends KvRange {
  /** The type of the operation. */
  readonly type: "deleteRange";
}

/**
 * Creates a lease. If nobody renews the lease in time, the leader ends it, and
 * its keys are removed in one step. A lease never ends early. It ends at most
 * two seconds late if the group has a leader. A new leader gives each lease its
 * full time again.
 */
export interface KvGrant {
  /** The type of the command. */
  readonly type: "grant";
  /**
   * How long the lease lasts after each renewal, in milliseconds:
   * `KV_LIMITS.minTtlMs` to `KV_LIMITS.maxTtlMs`.
   */
  readonly ttlMs: number;
  /**
   * The id of the lease. If a lease has this id, the result is `leaseExists`.
   * Default: a new id, which differs from all earlier default ids. But a client
   * may have chosen the same id for a lease that has ended.
   *
   * Choose each id only once. The leader may be ending an expired lease while a
   * client revokes it and uses its id again. The new lease can then end early.
   */
  readonly lease?: KvLeaseId | undefined;
}

/** Gives a lease its full time again. */
export interface KvRenew {
  /** The type of the command. */
  readonly type: "renew";
  /** The id of the lease. */
  readonly lease: KvLeaseId;
}

/** Ends a lease, removes its keys, and releases its lock. */
export interface KvRevoke {
  /** The type of the command. */
  readonly type: "revoke";
  /** The id of the lease. */
  readonly lease: KvLeaseId;
  /**
   * Expected number of renewals. If the lease has another number, the command
   * has no effect. So the leader cannot end a lease that was renewed just
   * before. Default: any number.
   */
  readonly renewals?: number | undefined;
  /**
   * If `true`, the command ends the lease only if its client is waiting for a
   * lock. Default: false.
   */
  readonly waiting?: boolean | undefined;
}

/**
 * Takes a lock. The lock belongs to a new lease. The client must renew the
 * lease. It releases the lock with {@linkcode KvRevoke}.
 *
 * While the client waits for the lock, the lease lasts only
 * `KV_LIMITS.waitingTtlMs` after each renewal. The lease gets its full
 * duration at the first renewal after the client has got the lock. This rule
 * limits how long a stopped client can block other clients.
 */
export interface KvLock {
  /** The type of the command. */
  readonly type: "lock";
  /** Well-formed text of 1 to `KV_LIMITS.maxNameBytes` bytes. */
  readonly name: string;
  /** Describes the client to others. It has the same limits as `name`. */
  readonly owner: string;
  /** Duration of the lease, as in {@linkcode KvGrant}. */
  readonly ttlMs: number;
  /**
   * Whether to wait in the queue if another client holds the lock. Waiting
   * clients get the lock in the order of their commands. Default: false.
   */
  readonly wait?: boolean | undefined;
}

/** Removes the history up to a revision. That revision can still be read. */
export interface KvCompact {
  /** The type of the command. */
  readonly type: "compact";
  /** The revision. */
  readonly revision: number;
}

/**
 * Sets the number after which the revisions and lease ids of a new store begin,
 * for example to continue those of a deleted store. Has no effect unless the
 * revision of the store is 0, so it is safe to retry.
 *
 * @internal
 */
export interface KvStartAt {
  /** The type of the command. */
  readonly type: "startAt";
  /** The revision of the store after the command, from 1 to 2^52. */
  readonly revision: number;
}

/**
 * Gives the store an id, unless it has one. Clients can then tell the store from
 * one that replaces it, if the id is random. A restore from a backup removes the
 * id. The command takes no revision, except that it moves a new store to
 * revision 1, with which clients of etcd expect it to begin.
 *
 * @internal
 */
export interface KvIdentify {
  /** The type of the command. */
  readonly type: "identify";
  /** A safe integer of at least 1. */
  readonly id: number;
}

/**
 * Marks the store as full or no longer full. The leader writes this command
 * when the size of the store crosses the limit, see `maxBytes` of `KvOptions`.
 * Do not propose it yourself.
 *
 * @internal
 */
export interface KvSetFull {
  /** The type of the command. */
  readonly type: "setFull";
  /** Whether the store is full from now on. */
  readonly isFull: boolean;
}

/**
 * Sets how much history the store keeps. The leader writes this command when the
 * limits of the store differ from its own, see `history` of `KvOptions`.
 */
export interface KvSetHistory {
  /** The type of the command. */
  readonly type: "setHistory";
  /** Number of changes, or `Infinity` if only clients compact. */
  readonly changes: number;
  /** Size of the old values in bytes, or `Infinity`. */
  readonly bytes: number;
}

/**
 * Carries out many commands. A batch takes much less time than the same
 * commands in separate log entries. Each command succeeds or fails on its own,
 * with its own revision, as if it were a separate command.
 *
 * The machine stops before a command if its result could make the results
 * larger than `KV_LIMITS.maxBatchResultBytes` in total. This command and all
 * later ones have no effect and no result. Propose this command alone, and the
 * later ones in another batch.
 */
export interface KvBatch {
  /** The type of the command. */
  readonly type: "batch";
  /** At most `KV_LIMITS.maxBatchCount` commands. */
  readonly commands: readonly KvSingleCommand[];
}

/** A command that changes the store. */
export type KvCommand = KvSingleCommand | KvBatch;

/** A command that a {@linkcode KvBatch} can contain. */
export type KvSingleCommand =
  | KvPut
  | KvDelete
  | KvTxn
  | KvGrant
  | KvRenew
  | KvRevoke
  | KvLock
  | KvCompact
  | KvStartAt
  | KvIdentify
  | KvSetFull
  | KvSetHistory;

/** The result of a command. */
export type KvResult =
  | KvSingleResult
  /** The results of a batch, in the order of its commands. */
  | { readonly type: "batch"; readonly results: readonly KvSingleResult[] };

/** The result of a command that is not a batch. */
export type KvSingleResult =
  /**
   * The value was written. `revision` is the new revision of both the store and
   * the key.
   */
  | { readonly type: "put"; readonly revision: number }
  /**
   * The key does not exist now. `deleted` is true if this command removed it,
   * and false if it did not exist before. `revision` is that of the store.
   */
  | {
    readonly type: "delete";
    readonly revision: number;
    readonly deleted: boolean;
  }
  /**
   * The expectation does not hold, so nothing changed. `revision` is the
   * current revision of the key, or 0 if the key does not exist.
   */
  | { readonly type: "conflict"; readonly revision: number }
  /** The transaction was carried out. */
  | KvTxnResult
  /**
   * The transaction exceeds a limit, see {@linkcode KvTxn}, so nothing changed.
   * `bytes` is the size of the data that the transaction would read.
   */
  | { readonly type: "tooLarge"; readonly bytes: number }
  /** The lease was created or renewed. */
  | {
    readonly type: "lease";
    readonly lease: KvLeaseId;
    readonly ttlMs: number;
  }
  /** A lease with the chosen id exists, so nothing changed. */
  | { readonly type: "leaseExists"; readonly lease: KvLeaseId }
  /** A {@linkcode KvUpdate} found no key, so nothing changed. */
  | { readonly type: "noSuchKey"; readonly key: string }
  /** A range cannot be read at its revision, so nothing changed. */
  | KvUnavailable
  /** The lease does not exist or has expired, so nothing changed. */
  | { readonly type: "noSuchLease"; readonly lease: KvLeaseId }
  /** The lease would exceed `KV_LIMITS.maxLeaseKeys`, so nothing changed. */
  | { readonly type: "leaseFull"; readonly lease: KvLeaseId }
  /** The lease has ended. `deleted` contains the removed keys in order. */
  | {
    readonly type: "revoke";
    readonly revision: number;
    readonly deleted: readonly string[];
  }
  /**
   * The client holds the lock, or waits for it if `token` is `null`. `lease` is
   * the new lease.
   */
  | {
    readonly type: "lock";
    readonly lease: number;
    /**
     * The revision at which the client got the lock. Every later holder has a
     * higher token, so a resource can refuse requests with a lower one.
     */
    readonly token: number | null;
  }
  /** Another client holds the lock, and `wait` was not set. */
  | { readonly type: "locked"; readonly owner: string }
  /** `oldest` is the oldest revision that can still be read. */
  | { readonly type: "compact"; readonly oldest: number }
  /**
   * The store has reached its size limit, so it accepts no `put`, `update`,
   * `grant` and `lock`. Nothing changed.
   */
  | { readonly type: "full" }
  /** The result of a {@linkcode KvStartAt}, with the revision of the store. */
  | { readonly type: "startAt"; readonly revision: number }
  /** The result of a {@linkcode KvIdentify}, with the id of the store. */
  | { readonly type: "identify"; readonly id: number }
  /** The result of a {@linkcode KvSetFull} or a {@linkcode KvSetHistory}. */
  | { readonly type: "setFull" | "setHistory" };

/** The result of a transaction. */
export interface KvTxnResult {
  /** The type of the result. */
  readonly type: "txn";
  /** The revision of the store after the transaction. */
  readonly revision: number;
  /** Whether all conditions held. */
  readonly succeeded: boolean;
  /** The results of the operations that were carried out. */
  readonly results: readonly KvOperationResult[];
}

/** The result of one operation of a transaction. */
export type KvOperationResult =
  | { readonly type: "put"; readonly revision: number }
  | { readonly type: "delete"; readonly deleted: boolean }
  | {
    readonly type: "deleteRange";
    readonly revision: number;
    readonly removed: readonly KvItem[];
  }
  | KvGetAnswer
  | KvRangeAnswer
  | KvTxnResult;
