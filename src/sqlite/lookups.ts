/**
 * Runs the queries that cannot be slow directly on the state file. They cost no
 * message to a thread, and never wait behind another query.
 *
 * @module
 */
import { resolveLinks } from "../../storage/node/file_system.ts";
import { Connection } from "./connection.ts";
import type { SqlOutcome } from "./sql_error.ts";
import type { StatementMeter } from "./statement_meter.ts";
import type { Statement } from "./statements.ts";

/**
 * The instructions that neither repeat others nor call a function. A program of
 * only these reads a fixed number of rows. See https://sqlite.org/opcode.html.
 */
const LOOPLESS =
  /^(?:Init|Goto|Halt|Noop|Explain|Once|Transaction|TableLock|OpenRead|ReopenIdx|Seek(?:Rowid|GE)|NotExists|Idx(?:GT|Rowid)|DeferredSeek|Column|Rowid|(?:If)?NullRow|(?:Real)?Affinity|ResultRow|Variable|Integer|Int64|Real|String8|Blob|(?:Is|Not)?Null|S?Copy|Eq|Ne|[LG][te]|If(?:Not|Pos)?|MustBeInt|DecrJumpZero|OffsetLimit)$/;
const MAX_KNOWN = 256;

/** Valid until the schema changes. */
export class Lookups {
  readonly #connection: Connection;
  readonly #verdicts = new Map<string, boolean>();

  constructor(path: string, meter?: StatementMeter) {
    this.#connection = new Connection(resolveLinks(path), "read", { meter });
  }

  /** Returns `null` unless the statement is a lookup. */
  run(statement: Statement): SqlOutcome | null {
    const [sql] = statement;
    if (this.#verdicts.size > MAX_KNOWN) this.#verdicts.clear();
    const isLookup = this.#verdicts.get(sql) ?? this.#isLookup(sql);
    this.#verdicts.set(sql, isLookup);
    return isLookup ? { value: this.#connection.run(statement) } : null;
  }

  close(): void {
    this.#connection.close();
  }

  #isLookup(sql: string): boolean {
    // Some PRAGMAs take effect when they are compiled.
    if (!/^select\b/i.test(sql)) return false;
    try {
      return this.#connection.query(`EXPLAIN ${sql}`)
        .every(([, opcode]) => LOOPLESS.test(String(opcode)));
    } catch {
      // It may need a function or an extension, which only the threads have.
      return false;
    }
  }
}
