/**
 * An open transaction or savepoint on the scratch copy.
 *
 * @module
 */
import type { HostBudget } from "../host/access.ts";
import { noop } from "../util/tasks.ts";
import type { Connection, RawResult } from "./connection.ts";
import type { Rules } from "./authorizer.ts";
import { SqlError, SQLITE } from "./sql_error.ts";
import type { Statement } from "./statements.ts";
import type { Caller } from "./writer.ts";

/**
 * A transaction or savepoint. All scopes share one connection, so a scope must
 * not use it after it has ended.
 */
export class Scope {
  readonly #connection: Connection;
  readonly #budget: HostBudget;
  readonly #caller: Caller;
  readonly #parent: Scope | undefined;
  /** Savepoints form a stack, so everything else waits for a nested transaction. */
  #queue: Promise<void> = Promise.resolve();
  #hasEnded = false;

  constructor(
    connection: Connection,
    budget: HostBudget,
    caller: Caller,
    parent?: Scope,
  ) {
    this.#budget = budget;
    this.#connection = connection;
    this.#caller = caller;
    this.#parent = parent;
  }

  get #isOpen(): boolean {
    return !this.#hasEnded && (!this.#parent || this.#parent.#isOpen);
  }

  /** Runs the scope's callback. If this resolves, the scope may commit. */
  async enter<T>(callback: (scope: Scope) => T | Promise<T>): Promise<T> {
    const complete = async () => {
      const value = await callback(this);
      // Statements that the callback has not awaited are part of the
      // transaction.
      await this.#enqueue(() => this.#hasEnded = true);
      return value;
    };
    try {
      return await Promise.race([complete(), this.#caller.promise as never]);
    } finally {
      this.#hasEnded = true;
    }
  }

  /** Runs all statements or none, even with `OR FAIL`. */
  run(statements: readonly Statement[], rules: Rules): Promise<RawResult[]> {
    checkNested(rules);
    const connection = this.#connection;
    const run = () => {
      // The transaction may have ended while the statements waited for the budget.
      this.#check();
      connection.control("SAVEPOINT statements");
      try {
        const results = connection.runEach(statements);
        connection.control("RELEASE statements");
        return results;
      } catch (error) {
        this.#rollBack("statements");
        throw error;
      }
    };
    return this.#enqueue(() => this.#budget.run(run, connection));
  }

  nest<T>(
    callback: (scope: Scope) => T | Promise<T>,
    rules: Rules,
  ): Promise<T> {
    checkNested(rules);
    return this.#enqueue(async () => {
      const name = `depth${this.#depth}`;
      this.#connection.control(`SAVEPOINT ${name}`);
      try {
        const child = new Scope(
          this.#connection,
          this.#budget,
          this.#caller,
          this,
        );
        const value = await child.enter(callback);
        this.#check();
        this.#connection.control(`RELEASE ${name}`);
        return value;
      } catch (error) {
        this.#rollBack(name);
        throw error;
      }
    });
  }

  get #depth(): number {
    return this.#parent === undefined ? 0 : this.#parent.#depth + 1;
  }

  #enqueue<T>(step: () => T | Promise<T>): Promise<T> {
    const result = this.#queue.then(() => {
      this.#check();
      return step();
    });
    this.#queue = result.then(noop, noop);
    // Return a derived promise, so that the runtime still reports unhandled
    // rejections.
    return result.then();
  }

  #rollBack(savepoint: string): void {
    if (!this.#isOpen || !this.#connection.isInTransaction) return;
    this.#connection.control(`ROLLBACK TO ${savepoint}`);
    this.#connection.control(`RELEASE ${savepoint}`);
  }

  #check(): void {
    if (!this.#isOpen) {
      throw new SqlError(
        SQLITE.misuse,
        "Cannot run the statement: its transaction has ended. Await all work in the callback of transaction()",
      );
    }
    this.#caller.check();
    if (this.#connection.isInTransaction) return;
    throw new SqlError(
      SQLITE.abort,
      "Cannot continue the transaction: SQLite has rolled it back after an earlier error",
    );
  }
}

function checkNested({ foreignKeys }: Rules): void {
  if (foreignKeys === undefined) return;
  throw new TypeError(
    "Cannot change foreignKeys inside a transaction. Set it for the outermost one",
  );
}
