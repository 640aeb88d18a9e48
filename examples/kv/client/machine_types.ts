/**
 * Names for the cases of the unions of `KvMachine` that this package handles
 * separately.
 *
 * @module
 */
import type {
  KvAnswer,
  KvCommand,
  KvCondition,
  KvOperation,
  KvQuery,
  KvResult,
  KvWatchOptions,
} from "@balsa/raft/machines/kv";

/**
 * Writes a value.
 *
 * @internal
 */
export type KvPut = Extract<KvCommand, { type: "put" }>;
/** The result of a command that is not a batch. */
export type KvSingleResult = Exclude<KvResult, { type: "batch" }>;
/** Compares a field of all keys in a range with a constant. */
export type KvComparison = Extract<KvCondition, { field: string }>;
/**
 * A condition on one key.
 *
 * @internal
 */
export type KvKeyCondition = Exclude<KvCondition, KvComparison>;
/**
 * An operation of a transaction on one key.
 *
 * @internal
 */
export type KvKeyOperation = Extract<
  KvOperation,
  { type: "put" | "delete" | "get" }
>;
/** Reads the keys of a range. */
export type KvRangeQuery = Extract<KvQuery, { type: "range" }>;
/** The item of one key. */
export type KvGetAnswer = Extract<KvAnswer, { type: "get" }>;
/** One page of a list. */
export type KvListAnswer = Extract<KvAnswer, { type: "list" }>;
/** The items of a range. */
export type KvRangeAnswer = Extract<KvAnswer, { type: "range" }>;
/** The holder of a lock. */
export type KvLockHolder = NonNullable<
  Extract<KvAnswer, { type: "lock" }>["holder"]
>;
/** Chooses the changes that a watch reports. */
export type KvWatchFilter = Omit<KvWatchOptions, "after" | "signal">;
