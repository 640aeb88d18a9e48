/**
 * Defines the interface that a key-value engine must implement.
 *
 * @module
 */
import type { Problem } from "../../src/contracts/problems.ts";

/** Sets a row, whether or not it exists. */
export interface RowSet {
  /** The kind of operation. */
  readonly type: "set";
  /** Key of the row. */
  readonly key: Uint8Array;
  /** New value of the row. */
  readonly value: Uint8Array;
}

/** Removes a row, whether or not it exists. */
export interface RowDelete {
  /** The kind of operation. */
  readonly type: "delete";
  /** Key of the row. */
  readonly key: Uint8Array;
}

/** A change to one row. */
export type RowOperation = RowSet | RowDelete;

/** A condition for a commit. */
export interface KvGuard {
  /** Key of the row to check. */
  readonly key: Uint8Array;
  /** Required value, or `undefined` if the row must not exist. */
  readonly value: Uint8Array | undefined;
}

/** The rows to list. */
export interface RowRange {
  /** Inclusive. */
  readonly start: Uint8Array;
  /** Exclusive. */
  readonly end: Uint8Array;
  /** Maximum number of rows. Default: no limit. */
  readonly limit?: number | undefined;
  /**
   * True to start with the last row.
   *
   * @default {false}
   */
  readonly reverse?: boolean | undefined;
}

/** A row. */
export type KvRow = readonly [key: Uint8Array, value: Uint8Array];

/** Limits of an engine. */
export interface KvLimits {
  /** Maximum length of a key in bytes, at least 32. */
  readonly keyBytes: number;
  /**
   * Maximum length of a value in bytes, at least 256. Must never change for
   * existing data, because the storage splits long values at this length.
   */
  readonly valueBytes: number;
  /**
   * Maximum size of all keys and values of a commit in bytes, at least four
   * times `valueBytes`.
   */
  readonly batchBytes: number;
  /** Maximum number of operations per commit, at least 8. */
  readonly batchOps: number;
}

/**
 * An open engine. It must follow these rules, which `storageCases({ engine })`
 * from `@balsa/raft/testing` checks:
 *
 * 1. `commit` is atomic: after any crash, either all of its operations are
 *    applied or none. When the promise resolves, they are on stable storage. If
 *    two operations have the same key, the later one wins.
 * 2. Commits take effect in the order of the calls, even if they overlap. A
 *    later commit is never durable without all earlier ones.
 * 3. A commit with a guard takes effect only if the guard holds after all
 *    earlier commits. Otherwise it changes nothing and rejects with
 *    `new RaftError("locked", message)`.
 * 4. If the engine has a lock, a second `open` of the same data throws `locked`
 *    too, even in the same process, and the first engine keeps working.
 *    Otherwise `isExclusive` is not set, and both engines share the rows.
 * 5. `get`, `list` and guards see every commit that has resolved, including
 *    those of another engine that has the same data open.
 * 6. `list` yields complete rows, sorted by the unsigned bytes of their keys. A
 *    prefix sorts before longer keys. With `reverse`, the bounds stay the same
 *    and `limit` counts from the last row. If a row changes while `list` runs,
 *    `list` may yield the old or the new value.
 * 7. Keys, values and commits can be as large as `limits` says.
 * 8. Arguments may be views into larger buffers. The caller does not modify them
 *    until the call settles, and the engine does not keep them afterwards.
 *    The engine never modifies arrays that it has returned.
 * 9. `purge` keeps all current rows, even if it rejects with `unsupported`. So
 *    does `shrink`.
 * 10. After `close`, every call rejects except another `close`. The data can be
 *     opened again after `close` or a crash.
 */
export interface OrderedKv {
  /** Names the database in error messages, for example by its path. */
  readonly name: string;
  /** The absolute path of the database, if it is a file. */
  readonly path?: string | undefined;
  /** Limits of the engine. */
  readonly limits: KvLimits;
  /**
   * True if a lock keeps all other processes from opening the data until
   * `close`. Otherwise, the host checks with a `get` that no other process has
   * taken over, before it handles messages and linearizable reads.
   *
   * @default {false}
   */
  readonly isExclusive?: boolean | undefined;
  /**
   * False if a power failure can lose commits on this platform.
   *
   * @default {true}
   */
  readonly isDurable?: boolean | undefined;
  /**
   * Returns current problems, such as unsafe permissions on the engine's files.
   */
  readonly problems?: (() => readonly Problem[]) | undefined;
  /**
   * Reads the value of a row. Resolves with `undefined` if the row does not
   * exist.
   */
  get(key: Uint8Array): Promise<Uint8Array | undefined>;
  /** Lists the rows of a range. */
  list(range: RowRange): AsyncIterable<KvRow>;
  /**
   * Applies all operations or none. Resolves when they are durable.
   *
   * @throws {Error} If the error or its `cause` has the code `ENOSPC`, no space
   * is left. The commit has then changed nothing, and smaller commits may
   * succeed. After any other error, the storage accepts no more writes.
   */
  commit(operations: readonly RowOperation[], guard?: KvGuard): Promise<void>;
  /**
   * Durably removes deleted rows and earlier values from the engine's files. No
   * commit runs concurrently. Without this method, `RaftGroup.purge` is
   * refused.
   *
   * @throws {Error} After `ENOSPC`, or a `RaftError` with the code `unsupported`,
   * only the purge fails. After any other error, the storage accepts no writes.
   */
  purge?(): Promise<void>;
  /**
   * Releases some free space to the file system. Writes wait for it, so keep each
   * call short. The storage calls it after it has deleted rows, and again as long
   * as it resolves with `true`. No commit runs concurrently.
   *
   * @throws {Error} After `ENOSPC`, the storage tries again later. After any other
   * error, it accepts no more writes.
   */
  shrink?(): Promise<boolean>;
  /** Closes the engine and releases the data. Idempotent. */
  close(): Promise<void>;
}
