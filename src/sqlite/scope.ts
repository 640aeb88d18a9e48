/**
 * An open transaction or savepoint on the scratch copy.
 *
 * @module
 */
import { serialQueue } from "../util/tasks.ts";
import type { RawResult } from "./connection.ts";
import type { Rules } from "./authorizer.ts";
import { SqlError, SQLITE } from "./sql_error.ts";
import type { Statement } from "./statements.ts";
import type { Thread } from "./thread.ts";
import type { Caller } from "./write_queue.ts";

/**
 * A transaction or savepoint. All scopes share one connection, so a scope must
 * not use it after it has ended.
 */
export class Scope {
  readonly #thread: Thread;
  readonly #caller: Caller;
  readonly #parent: Scope | undefined;
  /** Savepoints form a stack, so everything else waits for a nested transaction. */
  readonly #queue = serialQueue();
  #hasEnded = false;

  constructor(thread: Thread, caller: Caller, parent?: Scope) {
    this.#thread = thread;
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

  run(statements: readonly Statement[], rules: Rules): Promise<RawResult[]> {
    checkNested(rules);
    return this.#enqueue(() => this.#thread.call("run", statements));
  }

  nest<T>(
    callback: (scope: Scope) => T | Promise<T>,
    rules: Rules,
  ): Promise<T> {
    checkNested(rules);
    return this.#enqueue(async () => {
      const name = `depth${this.#depth}`;
      await this.#thread.call("control", `SAVEPOINT ${name}`);
      try {
        const child = new Scope(this.#thread, this.#caller, this);
        const value = await child.enter(callback);
        this.#check();
        await this.#thread.call("control", `RELEASE ${name}`);
        return value;
      } catch (error) {
        if (this.#isOpen) await this.#thread.call("rollBackTo", name);
        throw error;
      }
    });
  }

  get #depth(): number {
    return this.#parent === undefined ? 0 : this.#parent.#depth + 1;
  }

  #enqueue<T>(step: () => T | Promise<T>): Promise<T> {
    const result = this.#queue(() => {
      this.#check();
      return step();
    });
    // Return a derived promise, so that the runtime still reports unhandled
    // rejections.
    return result.then();
  }

  #check(): void {
    if (!this.#isOpen) {
      throw new SqlError(
        SQLITE.misuse,
        "Cannot run the statement: its transaction has ended. Await all work in the callback of transaction()",
      );
    }
    this.#caller.check();
  }
}

function checkNested({ foreignKeys, readOnly }: Rules): void {
  if (foreignKeys === undefined && readOnly === undefined) return;
  const name = foreignKeys === undefined ? "readOnly" : "foreignKeys";
  throw new TypeError(
    `Cannot change ${name} inside a transaction. Set it for the outermost one`,
  );
}
