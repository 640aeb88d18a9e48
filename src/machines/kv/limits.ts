/**
 * The limits of the key-value machine.
 *
 * Those that `apply` checks must never change, or members on different versions
 * would diverge. `tests/unit/machines/kv/limits_test.ts` pins their values.
 *
 * @module
 */

/** The limits of a `KvMachine`. */
export const KV_LIMITS = {
  /** Maximum length of a key in bytes (32 KiB). Keys have at least one byte. */
  maxKeyBytes: 32_768,

  /** Maximum length of the name of a lock, and of its owner, in bytes of UTF-8. */
  maxNameBytes: 1_024,

  /** Maximum length of a value in bytes (10 MiB). Values may be empty. */
  maxValueBytes: 10_485_760,

  /** Maximum number of items in one list. */
  maxListLimit: 1_000,

  /** Maximum number of bytes in one list (16 MiB). */
  maxListBytes: 16_777_216,

  /** Maximum number of revisions in one expectation. */
  maxExpectedRevisions: 100,

  /** Maximum number of commands in a batch. */
  maxBatchCount: 1_024,

  /**
   * Maximum size of the results of a batch in bytes. Each command, condition
   * and operation counts as at least 128 bytes. This keeps the results small
   * enough for a session, and bounds the time to apply a batch. Must never
   * change.
   */
  maxBatchResultBytes: 1_048_576,

  /**
   * Maximum number of keys per lease. Revoking the lease deletes them
   * atomically, in one watch event. Must never change.
   */
  maxLeaseKeys: 10_000,

  /** Maximum number of conditions, and of operations in each branch. */
  maxTxnSteps: 128,

  /**
   * Default maximum size of all values that one transaction returns, in bytes
   * (4 MiB). Must never change.
   */
  maxTxnResultBytes: 4_194_304,

  /** Highest value of `maxResultBytes` of a transaction (256 MiB). */
  highestTxnResultBytes: 268_435_456,

  /**
   * Maximum number of keys and past changes that the comparisons and ranges of
   * one transaction visit. A key counts once for each 256 bytes or part of
   * them, and each KiB of compared values counts as one more. A range also
   * visits the transaction's earlier writes. This bounds how long a transaction
   * blocks the members. Must never change.
   */
  maxTxnVisits: 200_000,

  /** Default number of changes that the history keeps. Must never change. */
  historyChanges: 10_000,

  /**
   * Default maximum size of all values that the changes in the history replaced
   * or removed, in bytes (256 MiB). If the values exceed this size, the store
   * removes the oldest changes. Must never change.
   */
  maxHistoryBytes: 268_435_456,

  /** Minimum TTL of a lease, in milliseconds. */
  minTtlMs: 1_000,

  /** Maximum TTL of a lease, in milliseconds: about 285 years. */
  maxTtlMs: 9_000_000_000_000,

  /**
   * TTL of a lease while its client waits for a lock, in milliseconds. See
   * {@linkcode KvLock}.
   */
  waitingTtlMs: 2_000,
} as const;
