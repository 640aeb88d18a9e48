/**
 * Lets the admin app reach a replicated database without importing
 * `node:sqlite`.
 *
 * @module
 */

export interface SqlRows {
  columns: string[];
  rows: unknown[][];
}

export interface SqlOutput {
  /** One for each statement that has returned rows. */
  results: SqlRows[];
  /** True if further rows were omitted. All statements have still run. */
  isTruncated: boolean;
  /** Number of rows changed and not rolled back. Absent for a query. */
  changes?: number | undefined;
}

export interface SqlAccess {
  /** Resolves with `undefined`, unless `sql` is one statement that only reads. */
  query(sql: string, timeoutMs: number): Promise<SqlOutput | undefined>;
  /** Runs a script, such as a `.dump` of the sqlite3 shell, atomically. */
  runScript(sql: string, signal: AbortSignal): Promise<SqlOutput>;
}
