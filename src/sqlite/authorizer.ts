/**
 * Decides what the application's SQL may do. A statement must neither leave
 * state behind outside the database file, nor write what differs between
 * members.
 *
 * @module
 */
import type { Effects } from "./foreign_keys.ts";

/** How one transaction runs. */
export interface Rules {
  /** If false, foreign keys do not cascade, and are checked only at commit. */
  readonly foreignKeys?: boolean | undefined;
  /** If true, SQLite refuses every write. */
  readonly readOnly?: boolean | undefined;
  /**
   * True inside `Scratch.isolate`, which undoes commits and the state of the
   * connection.
   */
  readonly isIsolated?: boolean;
}

/** One step of a statement, as SQLite reports it when it compiles the statement. */
export interface SqlAction {
  readonly code: number;
  /** Usually the name of a table or a PRAGMA. */
  readonly first: string;
  /** For example, the name of a column or function, or the value of a PRAGMA. */
  readonly second: string | null;
  readonly schema: string | null;
  /** The trigger or view that the action belongs to. */
  readonly trigger: string | null;
}

/** See https://sqlite.org/c3ref/set_authorizer.html. */
export const AUTH = {
  OK: 0,
  DENY: 1,
  IGNORE: 2,
  DELETE: 9,
  DROP_INDEX: 10,
  DROP_TABLE: 11,
  INSERT: 18,
  PRAGMA: 19,
  READ: 20,
  SELECT: 21,
  TRANSACTION: 22,
  UPDATE: 23,
  ATTACH: 24,
  DETACH: 25,
  ALTER_TABLE: 26,
  CREATE_VTABLE: 29,
  FUNCTION: 31,
  SAVEPOINT: 32,
  RECURSIVE: 33,
} as const;
const WRITES: readonly number[] = [AUTH.INSERT, AUTH.UPDATE, AUTH.DELETE];
const PLAIN_ACTIONS: ReadonlySet<number> = new Set([
  AUTH.SELECT,
  AUTH.READ,
  AUTH.FUNCTION,
  AUTH.RECURSIVE,
  ...WRITES,
]);
/** Allowed PRAGMAs: those that leave no state on the connection. */
const PRAGMAS =
  /^(?:\w+_(?:list|x?info|check|count)|user_version|application_id|optimize|incremental_vacuum|defer_foreign_keys)$/i;
const COUNTERS = /^(?:last_insert_rowid|(?:total_)?changes)$/i;
const READABLE_PRAGMAS =
  /^(?:page_size|encoding|auto_vacuum|foreign_keys|compile_options|(?:data|schema)_version)$/i;
/** Settings that change what SQL does, which an isolated script may use. */
const SCRIPT_PRAGMAS =
  /^(?:legacy_alter_table|recursive_triggers|ignore_check_constraints|secure_delete|case_sensitive_like)$/i;
/** Settings that never change the content, which an isolated script skips. */
const TUNING_PRAGMAS =
  /^(?:(?:journal|locking)_mode|(?:cache|mmap|page)_size|\w+_limit|wal_(?:auto)?checkpoint|auto_vacuum|automatic_index|busy_timeout|cache_spill|encoding|(?:checkpoint_)?fullfsync|synchronous|temp_store|threads|trusted_schema)$/i;
/** Allowed PRAGMAs that describe a member instead of the database. */
const LOCAL_PRAGMAS =
  /^(?:(?:collation|database|function|module|pragma)_list|compile_options)$/i;
/** Virtual tables that describe a member's connection or file. */
const LOCAL_TABLES =
  /^(?:dbstat|pragma_data_version|sqlite_(?:dbpage|memstat|stmt))$/i;

/** Returns the reason to refuse an action, if there is one. */
export function findDenial(
  action: SqlAction,
  { isIsolated }: Rules,
  { hasWritten, isReader }: Readonly<
    Record<"hasWritten" | "isReader", boolean>
  >,
): string | undefined {
  const { code, first, schema, second } = action;
  const source = code === AUTH.CREATE_VTABLE ? second ?? "" : first;
  if (!isReader && isLocal(code, source)) {
    return `Cannot use ${source} in a write or transaction, because it describes one member instead of the database. Read it with all() or get()`;
  }
  switch (code) {
    case AUTH.TRANSACTION:
    case AUTH.SAVEPOINT:
      if (isIsolated && code === AUTH.SAVEPOINT) return undefined;
      return "Cannot begin or end a transaction or savepoint in SQL. Use transaction() or batch(); a script is already one transaction";
    case AUTH.ATTACH:
    case AUTH.DETACH:
      return "Cannot use another database file, because it would not be replicated. Use the option importFrom, or a backup";
    case AUTH.INSERT:
      if (schema !== "temp" || isIsolated) return undefined;
      return "Cannot create a temporary object, because it would not be replicated. Use an ordinary one, or a WITH clause";
    case AUTH.FUNCTION:
      if (hasWritten || !readsCounter(action)) return undefined;
      return `Cannot call ${second}() before the same transaction has written, because it would describe another caller's write. Use the result of run(), or RETURNING`;
    case AUTH.PRAGMA:
      if (PRAGMAS.test(first) && !/^max_/i.test(first)) return undefined;
      if (isIsolated && SCRIPT_PRAGMAS.test(first)) return undefined;
      if (second === null && READABLE_PRAGMAS.test(first)) return undefined;
      if (first.toLowerCase() !== "foreign_keys") {
        return `Cannot run PRAGMA ${first}: Balsa manages the settings of the connection. Remove the statement`;
      }
      if (!isReader) return undefined;
      return "Cannot set PRAGMA foreign_keys in a query. Put it in a script, or pass { foreignKeys: false } to a write";
  }
  return undefined;
}

/** True if the action only reads or writes rows, and needs no check on reuse. */
export function isPlainAction(action: SqlAction): boolean {
  return PLAIN_ACTIONS.has(action.code) && !readsCounter(action);
}

/** True for a PRAGMA that tunes the connection, but never changes the content. */
export function isTuning({ code, first, second }: SqlAction): boolean {
  return code === AUTH.PRAGMA && TUNING_PRAGMAS.test(first) &&
    (second !== null || /^wal_checkpoint$/i.test(first));
}

/** Adds an action to the effects of its statement. */
export function recordEffect(effects: Effects, action: SqlAction): void {
  const { code, first, second } = action;
  if (WRITES.includes(code)) effects.written.add(first);
  else if (code === AUTH.DROP_TABLE) effects.dropped = first;
  else if (code === AUTH.ALTER_TABLE || code === AUTH.DROP_INDEX) {
    effects.altered = second ?? "";
  } else if (code === AUTH.PRAGMA && second !== null) {
    effects.pragma = [first.toLowerCase(), second];
  }
}

/** True if the action reads what the connection remembers of its last write. */
function readsCounter({ code, second, trigger }: SqlAction): boolean {
  return code === AUTH.FUNCTION && trigger === null &&
    COUNTERS.test(second ?? "");
}

/** Returns true if the action reads something that differs between members. */
function isLocal(code: number, name: string): boolean {
  // A table-valued PRAGMA is reported as a table when it is compiled, though not
  // in every join, and as a PRAGMA whenever it runs.
  if (code === AUTH.PRAGMA) return LOCAL_PRAGMAS.test(name);
  if (code !== AUTH.READ && code !== AUTH.CREATE_VTABLE) return false;
  return LOCAL_TABLES.test(name) ||
    /^pragma_/i.test(name) && LOCAL_PRAGMAS.test(name.slice("pragma_".length));
}
