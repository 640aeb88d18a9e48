/**
 * Runs SQL on one copy of the database. An engine lives in a worker thread, so
 * its arguments and results are plain data, and it may block for any time.
 *
 * The offsets are from https://sqlite.org/fileformat2.html, section 4.1.
 *
 * @module
 */
import { closeSync, openSync } from "node:fs";
import { type FileCheck, pinFile } from "../../storage/node/file_guard.ts";
import { BLOCK_BYTES } from "../codec/sqlite_blocks.ts";
import { CallStats, type TakenCalls } from "../contracts/call_stats.ts";
import { messageOf } from "../contracts/errors.ts";
import type { SqlOutput } from "../contracts/sql_access.ts";
import { viewOf } from "../util/bytes.ts";
import type { Rules } from "./authorizer.ts";
import { estimateBytes, startSlice } from "./batches.ts";
import {
  Connection,
  type ConnectionOptions,
  type RawResult,
} from "./connection.ts";
import { CACHE_ADVICE, readAt } from "./files.ts";
import { importFile, limitGrowth, vacuum } from "./maintenance.ts";
import { applyNext, type MigrationList } from "./migrations.ts";
import { runScript } from "./operator.ts";
import { type PlainOutcome, SqlError, SQLITE, toPlain } from "./sql_error.ts";
import { StatementMeter } from "./statement_meter.ts";
import type { Statement } from "./statements.ts";

export interface EngineOptions {
  readonly path: string;
  readonly mode: "read" | "write";
  readonly extensions?: readonly string[] | undefined;
  /** The URL of the module that defines the application's functions. */
  readonly setup?: string | undefined;
  /** For the `StatementMeter`. The engine does not enforce the timeout. */
  readonly timeoutMs?: number | undefined;
  readonly running?: Uint16Array;
}

/** Statements for one transaction, which is rolled back if it ends too late. */
export interface TimedWrite extends Pick<Rules, "foreignKeys"> {
  readonly statements: readonly Statement[];
  readonly timeLeftMs: number;
}

/** The results of a forwarded write, or the constraint that it has violated. */
export type ForwardedReply =
  | readonly RawResult[]
  | Pick<SqlError, "errcode" | "message">;

/** The options, with the function that the module in `setup` exports. */
type LoadedOptions = Omit<EngineOptions, "setup"> & ConnectionOptions;

const WAL = {
  pageSize: 8,
  salts: 16,
  headerBytes: 32,
  frameBytes: 24,
} as const;

export class Engine {
  readonly #options: LoadedOptions;
  readonly #now: () => number;
  #opened: Connection | undefined;
  /** Checks that the WAL that is read here is the one that SQLite writes. */
  #checkWal: FileCheck | undefined;
  /** SQLite changes the WAL's salts on the first write after a checkpoint. */
  #salts: bigint | undefined;
  #isLimited = false;

  private constructor(options: LoadedOptions, now: () => number) {
    const { running, timeoutMs } = options;
    const meter = new StatementMeter(new CallStats(), timeoutMs, running);
    this.#options = { ...options, meter };
    this.#now = now;
  }

  static async open(
    options: EngineOptions,
    now: () => number,
  ): Promise<Engine> {
    const module = options.setup &&
      await import(options.setup).catch((error) => {
        // Bun's error for a missing or malformed module cannot be cloned.
        throw Error.isError(error) ? error : new Error(messageOf(error));
      });
    const setup = module?.default;
    if (options.setup === undefined || typeof setup === "function") {
      return new Engine({ ...options, setup }, now);
    }
    throw new TypeError("Its default export is not a function");
  }

  /** Returns the outcomes of the first queries. */
  query(statements: readonly Statement[]): PlainOutcome[] {
    // FTS5 would check the file against its outdated cache, and report damage.
    if (statements.some(([sql]) => /(?:integrity|quick)_check/i.test(sql))) {
      this.disconnect();
    }
    const connection = this.#connection;
    return this.#runSlice(statements, (query) => connection.run(query));
  }

  /** Returns the outcomes of the first writes. */
  write(writes: readonly TimedWrite[]): PlainOutcome[] {
    const [connection, startedAt] = [this.#limited, this.#now()];
    return this.#runSlice(
      writes,
      ({ foreignKeys, statements, timeLeftMs }) =>
        connection.runAll(statements, { foreignKeys }, () => {
          // The caller's own timer has fired, so nobody gets this error.
          if (this.#now() - startedAt > timeLeftMs) throw new Error("Too late");
        }),
    );
  }

  /**
   * Runs the first writes of another member. It stops at one whose result is too
   * large, or whose error may be specific to this member, such as a missing
   * function. The sender runs that one itself.
   */
  writeForwarded(
    writes: readonly (readonly Statement[])[],
    maxBytes: number,
  ): ForwardedReply[] {
    const [connection, hasTime] = [this.#limited, startSlice(this.#now)];
    const replies: ForwardedReply[] = [];
    const reserve = (reply: ForwardedReply) => {
      maxBytes -= estimateBytes(reply);
      if (maxBytes < 0) throw new RangeError("The results are too large");
    };
    for (const statements of writes) {
      try {
        replies.push(connection.runAll(statements, {}, reserve));
      } catch (error) {
        if (!(error instanceof SqlError)) break;
        if (error.code !== "SQLITE_CONSTRAINT") break;
        const reply = { errcode: error.errcode, message: error.message };
        if ((maxBytes -= estimateBytes(reply)) < 0) break;
        replies.push(reply);
      }
      if (!hasTime()) break;
    }
    return replies;
  }

  begin(rules: Rules, keys?: "off"): void {
    (rules.readOnly ? this.#connection : this.#limited).begin(rules, keys);
  }

  /** Runs all statements or none, even with `OR FAIL`. */
  run(statements: readonly Statement[]): RawResult[] {
    this.control("SAVEPOINT statements");
    try {
      const results = this.#connection.runEach(statements);
      this.#connection.control("RELEASE statements");
      return results;
    } catch (error) {
      this.rollBackTo("statements");
      throw error;
    }
  }

  /** Runs an internal statement in the open transaction. */
  control(sql: string): void {
    this.#transaction.control(sql);
  }

  rollBackTo(savepoint: string): void {
    if (!this.#connection.isInTransaction) return;
    this.control(`ROLLBACK TO ${savepoint}`);
    this.control(`RELEASE ${savepoint}`);
  }

  /**
   * Ends the transaction. It never commits if it can and must start over with
   * its foreign keys off, because the callback may have caught that refusal.
   */
  end(
    { commits, mayRestart }: Record<"commits" | "mayRestart", boolean>,
  ): "ended" | "needsKeysOff" {
    const connection = this.#connection;
    try {
      if (mayRestart && connection.needsKeysOff) return "needsKeysOff";
      if (commits) this.#transaction.commit();
      return "ended";
    } finally {
      connection.end();
    }
  }

  migrate(migrations: MigrationList, rules: { foreignKeys: boolean }): number {
    return applyNext(this.#limited, migrations, rules);
  }

  runScript(text: string): SqlOutput {
    return runScript(this.#limited, text);
  }

  vacuum(): void {
    vacuum(this.#limited);
  }

  import(source: string): Promise<void> {
    return importFile(source, this.#options.path, {
      connect: () => this.#connection,
      disconnect: () => this.disconnect(),
    });
  }

  /** Returns the blocks that the next {@linkcode checkpoint} will overwrite. */
  listChanges(): Set<number> {
    const connection = this.#connection;
    connection.end();
    if (connection.failure) throw connection.failure;
    // If the WAL was replaced, the round would succeed but lose its changes.
    this.#checkWal?.();
    this.#isLimited = false;
    const [, frameCount] = connection.control("PRAGMA wal_checkpoint(NOOP)");
    const blocks = new Set<number>();
    if (frameCount === 0n) return blocks;
    const wal = openSync(`${this.#options.path}-wal`, "r");
    try {
      const header = viewOf(readAt(wal, 0, WAL.headerBytes));
      if (header.getBigUint64(WAL.salts) === this.#salts) return blocks;
      this.#salts = header.getBigUint64(WAL.salts);
      const pageBytes = header.getUint32(WAL.pageSize);
      for (let frame = 0; frame < Number(frameCount); frame++) {
        const offset = WAL.headerBytes + frame * (WAL.frameBytes + pageBytes);
        const end = viewOf(readAt(wal, offset, 4)).getUint32(0) * pageBytes;
        for (let at = end - pageBytes; at < end; at += BLOCK_BYTES) {
          blocks.add(Math.floor(at / BLOCK_BYTES));
        }
      }
      return blocks;
    } finally {
      closeSync(wal);
    }
  }

  /** Writes the WAL to the file. */
  checkpoint(): void {
    // TRUNCATE would be several times slower.
    const [busy] = this.#connection.control("PRAGMA wal_checkpoint(RESTART)");
    if (busy !== 0n) throw new Error("SQLite has refused a checkpoint");
  }

  /** Returns the counts of the statements that have run since the last call. */
  takeCalls(): TakenCalls | undefined {
    return this.#options.meter?.stats?.take();
  }

  /** The next job opens a new connection. */
  disconnect(): void {
    this.#opened?.close();
    this.#opened = this.#salts = undefined;
  }

  get #connection(): Connection {
    if (this.#opened !== undefined) return this.#opened;
    const { mode, path } = this.#options;
    const connection = this.#opened = new Connection(path, mode, this.#options);
    if (mode === "read") return connection;
    // SQLite creates a new database's WAL on the first read.
    connection.control("PRAGMA schema_version");
    this.#isLimited = false;
    this.#checkWal = pinFile(`${path}-wal`, { advice: CACHE_ADVICE });
    return connection;
  }

  /** Caps the database's growth once per round, based on the free disk space. */
  get #limited(): Connection {
    const connection = this.#connection;
    if (!this.#isLimited) limitGrowth(connection, this.#options.path);
    this.#isLimited = true;
    return connection;
  }

  get #transaction(): Connection {
    if (this.#connection.isInTransaction) return this.#connection;
    throw new SqlError(
      SQLITE.abort,
      "Cannot continue the transaction: SQLite has rolled it back after an earlier error",
    );
  }

  #runSlice<T>(calls: readonly T[], run: (call: T) => unknown): PlainOutcome[] {
    const hasTime = startSlice(this.#now);
    const outcomes: PlainOutcome[] = [];
    for (const call of calls) {
      try {
        outcomes.push({ value: run(call) });
      } catch (error) {
        outcomes.push(toPlain(error));
      }
      if (!hasTime()) break;
    }
    return outcomes;
  }
}

/** A method of the engine and its arguments. */
export type Job = readonly [method: keyof Engine, ...values: unknown[]];

export type JobReply = PlainOutcome & { calls?: TakenCalls | undefined };

/** Runs a job. Never rejects. */
export async function runJob(
  opening: Promise<Engine>,
  [method, ...values]: Job,
): Promise<JobReply> {
  let engine: Engine | undefined;
  try {
    engine = await opening;
    const value = await Reflect.apply(engine[method], engine, values);
    return { value, calls: engine.takeCalls() };
  } catch (error) {
    return { ...toPlain(error), calls: engine?.takeCalls() };
  }
}
