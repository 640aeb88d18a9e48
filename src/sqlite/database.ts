/**
 * The methods of a database and of its transactions.
 *
 * @module
 */
import * as z from "zod/mini";
import { resolveLinks } from "../../storage/node/file_system.ts";
import { checkOptions } from "../codec/options.ts";
import { findCallStats } from "../contracts/call_stats.ts";
import { messageOf, RaftError } from "../contracts/errors.ts";
import { READ_OPTIONS, WAIT_OPTIONS } from "../host/calls/call_options.ts";
import type { WaitOptions } from "../host/options.ts";
import { noop } from "../util/tasks.ts";
import { within } from "../util/timers.ts";
import type { RawResult } from "./connection.ts";
import type { SqliteGroup } from "./coordinator.ts";
import type { SqliteMachine } from "./machine.ts";
import { SqlReader } from "./reader.ts";
import { Scope } from "./scope.ts";
import { createSqlAccess, migrate, withLongTimeout } from "./scripts.ts";
import { SqlError, traceSql } from "./sql_error.ts";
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
import type { Caller } from "./write_queue.ts";
import { type Context, Writer, type WriterSettings } from "./writer.ts";

const DRAIN_MS = 1_000;

const WRITE = { ...WAIT_OPTIONS, foreignKeys: z.boolean() };
const RUN = { ...WRITE, arrays: z.boolean() };
const QUERY = {
  ...WAIT_OPTIONS,
  arrays: z.boolean(),
  consistency: READ_OPTIONS.consistency,
};
const TRANSACTION = { ...WRITE, retry: z.boolean(), readOnly: z.boolean() };

/** Returns the database of a member that was started with `machine`. */
export function createDatabase(
  group: SqliteGroup,
  machine: SqliteMachine,
  settings: WriterSettings,
): Database & { importOnce(path: string, wait: WaitOptions): Promise<void> } {
  const reader = new SqlReader(group, machine.reader, settings);
  const writer = new Writer(group, machine, settings);
  const context = { ...settings, group, machine, reader, writer };
  machine.sqlAccess = createSqlAccess(context);
  machine.callStats = findCallStats(group);
  machine.purge = (options) => purge(context, options);
  return new MemberDatabase(context);
}

function vacuum(
  { machine, writer }: Context,
  options: WaitOptions,
): Promise<void> {
  return writer.isolate(async (thread) => {
    // An empty database must stay empty for `importFrom`.
    if (machine.state.blockCount > 0) await thread.call("vacuum");
  }, withLongTimeout(options));
}

/** Removes deleted rows from the pages, and old pages from both copies. */
async function purge(context: Context, options: WaitOptions): Promise<void> {
  await vacuum(context, options).catch((cause) => {
    if (!(cause instanceof SqlError)) throw cause;
    const message = `Cannot purge the database: ${cause.message}`;
    throw new RaftError("storageFailed", message, { cause });
  });
  await context.machine.reader.use(noop);
}

/** Runs an outermost transaction. */
async function transact<T>(
  { clock, group, machine, writer, ...settings }: Context,
  enter: (scope: Scope) => T | Promise<T>,
  options: TransactionOptions,
): Promise<T> {
  // Halved, so that writes queued behind a hung callback still have time.
  const { timeoutMs = settings.timeoutMs / 2, signal, ...rules } = options;
  const deadline = clock.now() + timeoutMs;
  const attempt = async (caller: Caller, keys?: "off"): Promise<T> => {
    const { thread } = machine.scratch;
    // The first statement need not wait for this job, because jobs run in order.
    const begun = thread.call("begin", rules, keys);
    const result = new Scope(thread, caller).enter(enter).then((value) => {
      caller.beginCommit();
      return value;
    });
    const [start, { status }] = await Promise.allSettled([begun, result]);
    const ending = await thread.call("end", {
      commits: status === "fulfilled" && start.status === "fulfilled",
      mayRestart: rules.retry !== false,
    });
    await begun;
    if (ending === "ended") return await result;
    caller.check();
    return await attempt(caller, "off");
  };
  if (rules.readOnly) await group.barrier({ signal, timeoutMs });
  const rest = { ...options, timeoutMs: deadline - clock.now() };
  return await writer.submit(attempt, rest) as T;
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
    return await traceSql(this.#query<T>(sql, values, options, "all"), options);
  }

  async get<T>(
    sql: string,
    values?: SqlValues,
    options: QueryOptions = {},
  ): Promise<T | undefined> {
    const query = this.#query<T>(sql, values, options, "first");
    return (await traceSql(query, options))[0];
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
    const enter = (scope: Scope) => callback(new Handle(this.#context, scope));
    if (this.#scope) return await this.#scope.nest(enter, options);
    return await traceSql(transact(this.#context, enter, options), options);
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
    const result = this.#scope
      ? (await this.#scope.run([statement], {}))[0] as RawResult
      : await this.#context.reader.read(statement, read);
    return toRunResult<T>(result, { arrays }).rows;
  }

  #write(statements: Statement[], options: ExecOptions): Promise<RawResult[]> {
    return traceSql(
      this.#scope?.run(statements, options) ??
        this.#context.writer.submit(statements, options) as Promise<
          RawResult[]
        >,
      options,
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
    await traceSql(
      migrate(this.#context, scripts, withLongTimeout(options)),
      options,
    );
  }

  async vacuum(options: WaitOptions = {}): Promise<void> {
    options = checkOptions("Cannot vacuum", options, WAIT_OPTIONS);
    await traceSql(vacuum(this.#context, options), options);
  }

  async importOnce(path: string, wait: WaitOptions): Promise<void> {
    const { group, machine, writer } = this.#context;
    const options = withLongTimeout(wait);
    if (!machine.summary.wasImported) await group.barrier(options);
    if (machine.summary.wasImported) return;
    await writer.isolate(async (thread) => {
      if (machine.summary.wasImported) return;
      const action = `Cannot import "${path}"`;
      if (machine.state.blockCount > 0) {
        throw new RangeError(
          `${action}: the group already has a database. Remove importFrom, or set it on all members of a new group`,
        );
      }
      await thread.call("import", resolveLinks(path)).catch((cause) => {
        throw new RangeError(`${action}: ${messageOf(cause)}`, { cause });
      });
      machine.scratch.isImport = true;
    }, options);
  }

  async close(): Promise<void> {
    const { clock, group, writer } = this.#context;
    await within(writer.queue.drain(), DRAIN_MS, { clock }).catch(noop);
    await group.stop();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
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
