/**
 * The methods of a database and of its transactions.
 *
 * @module
 */
import * as z from "zod/mini";
import { checkOptions, wholeNumber } from "../codec/options.ts";
import { messageOf, RaftError } from "../contracts/errors.ts";
import { READ_OPTIONS, WAIT_OPTIONS } from "../host/calls/call_options.ts";
import type { WaitOptions } from "../host/options.ts";
import { accessOf } from "../host/access.ts";
import { sleep } from "../util/timers.ts";
import type { Connection, RawResult } from "./connection.ts";
import type { SqliteGroup } from "./coordinator.ts";
import type { SqliteMachine } from "./machine.ts";
import { migrate } from "./migrations.ts";
import { createSqlAccess } from "./operator.ts";
import { Scope } from "./scope.ts";
import { SqlError, withCallerStack } from "./sql_error.ts";
import {
  type Extent,
  parseScript,
  parseStatement,
  type Statement,
} from "./statements.ts";
import type {
  Database,
  DrizzleMigration,
  ExecOptions,
  QueryOptions,
  RunOptions,
  RunResult,
  SqlValues,
  Transaction,
  TransactionOptions,
} from "./types.ts";
import {
  type Caller,
  type Context,
  Writer,
  type WriterSettings,
} from "./writer.ts";

/** Default timeout of the calls that can rewrite the whole database. */
export const LONG_TIMEOUT_MS = 600_000;
/** Default turn length for a transaction with `retry: false`. */
const SINGLE_TURN_MS = 2_000;
export const LONG_TURN_MS = 30_000;
const DRAIN_MS = 1_000;

const WRITE = { ...WAIT_OPTIONS, foreignKeys: z.boolean() };
const RUN = { ...WRITE, arrays: z.boolean() };
const QUERY = {
  ...WAIT_OPTIONS,
  arrays: z.boolean(),
  consistency: READ_OPTIONS.consistency,
};
const TRANSACTION = { ...WRITE, retry: z.boolean(), turnMs: wholeNumber() };

/** Returns the database of a member that was started with `machine`. */
export function createDatabase(
  group: SqliteGroup,
  machine: SqliteMachine,
  settings: WriterSettings,
): Database & { importOnce(path: string, wait: WaitOptions): Promise<void> } {
  const budget = accessOf(group)?.host.budget;
  if (budget === undefined) {
    throw new TypeError("A database must run in the thread of its member");
  }
  const writer = new Writer(group, machine, budget, settings);
  const context = { ...settings, group, machine, budget, writer };
  machine.sqlAccess = createSqlAccess(context);
  machine.purge = (options) => purge(context, options);
  return new MemberDatabase(context);
}

/** For each table without an index: a statement that adds an empty one. */
const EMPTY_INDEXES = `
  SELECT format('CREATE INDEX "balsa_vacuum_%w" ON "%w" ("%w") WHERE 0',
    t.name, t.name, (SELECT name FROM pragma_table_xinfo(t.name))),
    format('DROP INDEX "balsa_vacuum_%w"', t.name)
  FROM pragma_table_list t
  WHERE schema = 'main' AND type = 'table' AND name NOT GLOB 'sqlite_*'
    AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name))`;

/** Keeps all rowids. SQLite would renumber those of a table without an index. */
async function vacuum(
  { machine, writer }: Context,
  options: WaitOptions,
): Promise<void> {
  const work = (connection: Connection) => {
    // An empty database must stay empty for `importFrom`.
    if (machine.state.blockCount === 0) return;
    const indexes = connection.query(EMPTY_INDEXES) as [string, string][];
    for (const [create] of indexes) connection.control(create);
    connection.control("VACUUM");
    for (const [, drop] of indexes) connection.control(drop);
  };
  await writer.submit(() => machine.scratch.isolate(work), {
    ...withLongTimeout(options),
    needsOwnRound: true,
  });
}

/** Removes deleted rows from the pages, and old pages from the scratch copy. */
async function purge(context: Context, options: WaitOptions): Promise<void> {
  await vacuum(context, options).catch((cause) => {
    if (!(cause instanceof SqlError)) throw cause;
    const message = `Cannot purge the database: ${cause.message}`;
    throw new RaftError("storageFailed", message, { cause });
  });
}

class Handle implements Transaction {
  readonly #context: Context;
  readonly #scope: Scope | undefined;

  constructor(context: Context, scope?: Scope) {
    this.#context = context;
    this.#scope = scope;
  }

  async run<T>(
    sql: string,
    values?: SqlValues,
    options: RunOptions = {},
  ): Promise<RunResult<T>> {
    options = checkOptions("Cannot run the statement", options, RUN);
    const [result] = await this.#write([parseStatement(sql, values)], options);
    return toRunResult(result as RawResult, options);
  }

  async all<T>(
    sql: string,
    values?: SqlValues,
    options: QueryOptions = {},
  ): Promise<T[]> {
    return await withCallerStack(this.#query<T>(sql, values, options, "all"));
  }

  async get<T>(
    sql: string,
    values?: SqlValues,
    options: QueryOptions = {},
  ): Promise<T | undefined> {
    const query = this.#query<T>(sql, values, options, "first");
    return (await withCallerStack(query))[0];
  }

  async batch<T>(
    statements: readonly (readonly [string, SqlValues?])[],
    options: RunOptions = {},
  ): Promise<RunResult<T>[]> {
    const action = "Cannot run the batch";
    options = checkOptions(action, options, RUN);
    if (!Array.isArray(statements) || !statements.every(Array.isArray)) {
      throw new TypeError(`${action}: it must be an array of [sql, values]`);
    }
    const checked = statements.map(([sql, values]) =>
      parseStatement(sql, values)
    );
    const results = await this.#write(checked, options);
    return results.map((result) => toRunResult(result, options));
  }

  async exec(script: string, options: ExecOptions = {}): Promise<void> {
    if (Array.isArray(options)) {
      throw new TypeError(
        "Cannot run a script with values. Use run() or batch()",
      );
    }
    options = checkOptions("Cannot run the script", options, WRITE);
    await this.#write(parseScript(script), options);
  }

  async transaction<T>(
    callback: (tx: Transaction) => T | Promise<T>,
    options: TransactionOptions = {},
  ): Promise<T> {
    const action = "Cannot run the transaction";
    options = checkOptions(action, options, TRANSACTION);
    const context = this.#context;
    const enter = (scope: Scope) => callback(new Handle(context, scope));
    if (this.#scope) return await this.#scope.nest(enter, options);
    const {
      // Halved, so that writes queued behind a hung callback still have time.
      timeoutMs = context.timeoutMs / 2,
      turnMs = Math.max(
        context.turnMs,
        options.retry === false ? SINGLE_TURN_MS : 0,
      ),
    } = options;
    const attempt = async (caller: Caller, keys?: "off"): Promise<T> => {
      const { connection } = context.machine.scratch;
      const mustRestart = () =>
        connection.needsKeysOff && options.retry !== false;
      try {
        connection.begin(options, keys);
        const value = await new Scope(connection, context.budget, caller).enter(
          enter,
        );
        caller.check();
        // The callback may have caught the refusal.
        if (!mustRestart()) {
          connection.commit();
          return value;
        }
      } catch (error) {
        if (!mustRestart()) throw error;
        caller.check();
      } finally {
        connection.end();
      }
      return await attempt(caller, "off");
    };
    return await withCallerStack(
      context.writer.submit(attempt, { ...options, timeoutMs, turnMs }),
    ) as T;
  }

  async #query<T>(
    sql: string,
    values: SqlValues | undefined,
    options: QueryOptions,
    extent: Extent,
  ): Promise<T[]> {
    options = checkOptions("Cannot run the query", options, QUERY);
    const { arrays, ...read } = options;
    const [text, positional, named] = parseStatement(sql, values);
    const statement: Statement = [text, positional, named, extent];
    const answer = this.#scope
      ? { value: (await this.#scope.run([statement], {}))[0] }
      : await this.#context.group.read(statement, read);
    if ("error" in answer) throw answer.error;
    return toRunResult<T>(answer.value as RawResult, { arrays }).rows;
  }

  #write(statements: Statement[], options: ExecOptions): Promise<RawResult[]> {
    return withCallerStack(
      this.#scope?.run(statements, options) ??
        this.#context.writer.submit(statements, options) as Promise<
          RawResult[]
        >,
    );
  }
}

class MemberDatabase extends Handle implements Database {
  readonly group: Database["group"];
  readonly #context: Context;

  constructor(context: Context) {
    super(context);
    this.#context = context;
    this.group = context.group as Database["group"];
  }

  async migrate(
    scripts: readonly string[] | readonly DrizzleMigration[],
    options: ExecOptions = {},
  ): Promise<void> {
    options = checkOptions("Cannot migrate", options, WRITE);
    await withCallerStack(
      migrate(this.#context, scripts, withLongTimeout(options)),
    );
  }

  async vacuum(options: WaitOptions = {}): Promise<void> {
    options = checkOptions("Cannot vacuum", options, WAIT_OPTIONS);
    await vacuum(this.#context, options);
  }

  /** Must be the member's first call, because an import replaces the scratch copy. */
  async importOnce(path: string, wait: WaitOptions): Promise<void> {
    const { group, machine, writer } = this.#context;
    const options = withLongTimeout(wait);
    if (!machine.summary.wasImported) await group.barrier(options);
    if (machine.summary.wasImported) return;
    await writer.submit(async () => {
      if (machine.summary.wasImported) return;
      const action = `Cannot import "${path}"`;
      if (machine.state.blockCount > 0) {
        throw new RangeError(
          `${action}: the group already has a database. Remove importFrom, or set it on all members of a new group`,
        );
      }
      await machine.scratch.import(path).catch((cause) => {
        throw new RangeError(`${action}: ${messageOf(cause)}`, { cause });
      });
    }, { ...options, turnMs: LONG_TURN_MS });
  }

  async close(): Promise<void> {
    const { clock, group, writer } = this.#context;
    const drained = new AbortController();
    writer.drain().then(() => drained.abort());
    await sleep(DRAIN_MS, { clock, signal: drained.signal });
    await group.stop();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

function withLongTimeout(options: ExecOptions): ExecOptions {
  return { ...options, timeoutMs: options.timeoutMs ?? LONG_TIMEOUT_MS };
}

function toRunResult<T>(
  [columns, lists, changes, lastInsertRowid]: RawResult,
  { arrays }: Pick<RunOptions, "arrays">,
): RunResult<T> {
  const toObject = (row: unknown[]) =>
    Object.fromEntries(columns.map((name, at) => [name, row[at]]));
  const rows = (arrays ? lists : lists.map(toObject)) as T[];
  return { rows, changes, lastInsertRowid };
}
