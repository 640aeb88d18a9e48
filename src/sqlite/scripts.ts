/**
 * Hands migrations and an operator's SQL to the threads, which run them with
 * `migrations.ts` and `operator.ts`.
 *
 * @module
 */
import type { SqlAccess } from "../contracts/sql_access.ts";
import { describeFound } from "../util/describe_value.ts";
import { type MigrationList, selectKeys, toHistory } from "./migrations.ts";
import { Output } from "./operator.ts";
import { SqlError, SQLITE } from "./sql_error.ts";
import { bind, split, type Statement } from "./statements.ts";
import type { ExecOptions } from "./types.ts";
import type { Context } from "./writer.ts";

/** Default timeout of the calls that can rewrite the whole database. */
export const LONG_TIMEOUT_MS = 600_000;
const QUERY = /^(?:select|with|values|explain|pragma)\b/i;

export function withLongTimeout(options: ExecOptions): ExecOptions {
  return { ...options, timeoutMs: options.timeoutMs ?? LONG_TIMEOUT_MS };
}

/** See `migrate` of `Database`. */
export async function migrate(
  { reader, writer }: Context,
  migrations: MigrationList,
  { foreignKeys = true, ...wait }: ExecOptions,
): Promise<void> {
  if (!Array.isArray(migrations)) {
    throw new TypeError(
      `Cannot migrate: found ${describeFound(migrations)}, expected an array`,
    );
  }
  const history = toHistory(migrations);
  const keys = await reader.read([selectKeys(history), [], {}], wait).then(
    ([, rows]) => rows.flat(),
    (error) => {
      // The table may be missing. Any other error of SQLite recurs in the write.
      if (!(error instanceof SqlError)) throw error;
    },
  );
  let count = keys === undefined ? 0 : history.countApplied(keys);
  while (count < history.scripts.length) {
    count = await writer.isolate(
      (thread) => thread.call("migrate", migrations, { foreignKeys }),
      wait,
    );
  }
}

export function createSqlAccess({ reader, writer }: Context): SqlAccess {
  return {
    async query(text, timeoutMs) {
      const [first, second] = split(text);
      if (!first || second || !QUERY.test(first[0])) return undefined;
      const statement: Statement = [bind(...first, [])[0], [], {}, "preview"];
      try {
        return new Output().add(await reader.read(statement, { timeoutMs }))
          .body;
      } catch (error) {
        if ((error as SqlError).errcode !== SQLITE.readOnly) throw error;
      }
    },
    runScript: (text, signal) =>
      writer.isolate((thread) => thread.call("runScript", text), {
        signal,
        timeoutMs: LONG_TIMEOUT_MS,
      }),
  };
}
