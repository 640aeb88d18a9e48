/**
 * Runs the queries of one member. Those that are not lookups wait for the
 * reader's thread, which takes them in order.
 *
 * @module
 */
import { messageOf, RaftError } from "../contracts/errors.ts";
import type { ReadOptions } from "../host/options.ts";
import { runDetached } from "../util/async_context.ts";
import type { Clock } from "../util/clock.ts";
import { within } from "../util/timers.ts";
import { takeBatch } from "./batches.ts";
import type { RawResult } from "./connection.ts";
import type { SqliteGroup } from "./coordinator.ts";
import type { FileCopy } from "./copy.ts";
import { fromPlain, type SqlOutcome } from "./sql_error.ts";
import type { Statement } from "./statements.ts";

export interface ReaderSettings {
  readonly clock: Clock;
  readonly timeoutMs: number;
}

interface Query extends PromiseWithResolvers<SqlOutcome> {
  readonly statement: Statement;
}

const ACTION = "Cannot run the query";

export class SqlReader {
  readonly #group: SqliteGroup;
  readonly #copy: FileCopy;
  readonly #settings: ReaderSettings;
  /** The queries whose callers are waiting, oldest first. */
  readonly #queries = new Set<Query>();
  #isRunning = false;

  constructor(group: SqliteGroup, copy: FileCopy, settings: ReaderSettings) {
    this.#group = group;
    this.#copy = copy;
    this.#settings = settings;
  }

  async read(statement: Statement, options: ReadOptions): Promise<RawResult> {
    const { clock, timeoutMs } = this.#settings;
    const deadline = clock.now() + (options.timeoutMs ?? timeoutMs);
    // From here on, the state is as recent as the caller has asked for.
    const outcome = await this.#group.read(statement, options) ??
      await this.#submit(statement, deadline, options.signal);
    if ("error" in outcome) throw outcome.error;
    return outcome.value as RawResult;
  }

  #submit(
    statement: Statement,
    deadline: number,
    signal: AbortSignal | undefined,
  ): Promise<SqlOutcome> {
    const { clock } = this.#settings;
    const query = { statement, ...Promise.withResolvers<SqlOutcome>() };
    this.#queries.add(query);
    if (!this.#isRunning) runDetached(() => this.#run());
    const late = () =>
      new RaftError(
        "timeout",
        `${ACTION}: it or an earlier query has run for longer than timeoutMs`,
      );
    const leftMs = deadline - clock.now();
    return within(query.promise, leftMs, { clock, signal }, late)
      .finally(() => this.#queries.delete(query));
  }

  /** Never rejects. */
  async #run(): Promise<void> {
    this.#isRunning = true;
    while (this.#queries.size > 0) {
      // A later query may need a later version than the refresh will give.
      const batch = takeBatch(this.#queries, (query) => [query.statement]);
      await this.#copy.use(() => this.#answer(batch)).catch((cause) => {
        const { code = "storageFailed", message = messageOf(cause) } =
          this.#group.status().stopped ?? {};
        const error = new RaftError(code, `${ACTION}: ${message}`, { cause });
        for (const query of batch) this.#settle(query, { error });
      });
    }
    this.#isRunning = false;
  }

  async #answer(batch: readonly Query[]): Promise<void> {
    const queries = batch.filter((query) => this.#queries.has(query));
    const statements = queries.map(({ statement }) => statement);
    const outcomes = await this.#copy.limit(
      this.#copy.thread.call("query", statements),
      this.#settings.timeoutMs,
      () => queries.some((query) => this.#queries.has(query)),
    );
    outcomes?.forEach((outcome, at) =>
      this.#settle(queries[at] as Query, fromPlain(outcome))
    );
  }

  #settle(query: Query, outcome: SqlOutcome): void {
    this.#queries.delete(query);
    query.resolve(outcome);
  }
}
