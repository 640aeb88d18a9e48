/**
 * A highly available SQLite database with serializable transactions, on Deno,
 * Bun and Node. The group replicates the changed pages instead of the SQL.
 *
 * @example A group of one member; list three to survive the loss of a server
 * ```ts
 * import { openDatabase } from "@balsa/raft/sqlite";
 * import assert from "node:assert/strict";
 * import { mkdtempSync } from "node:fs";
 * import { tmpdir } from "node:os";
 *
 * await using db = await openDatabase({
 *   address: "127.0.0.1:7141",
 *   members: ["127.0.0.1:7141"],
 *   directory: mkdtempSync(`${tmpdir()}/balsa-`),
 * });
 * await db.migrate(["CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT)"]);
 * await db.run("INSERT INTO users (name) VALUES (?)", ["Ada"]);
 * assert.deepEqual(await db.all("SELECT * FROM users"), [{ id: 1, name: "Ada" }]);
 * ```
 *
 * @module
 */
import { DatabaseSync } from "node:sqlite";
import * as z from "zod/mini";
import { resolveDataPath } from "../../storage/node/data_path.ts";
import { PATH } from "../codec/kinds/path.ts";
import {
  type CallShape,
  copyOptions,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";
import { messageOf } from "../contracts/errors.ts";
import { scaleToElections } from "../host/access.ts";
import { startMember } from "../member/mod.ts";
import { MEMBER_OPTIONS } from "../member/start_member.ts";
import { runDetached } from "../util/async_context.ts";
import { systemClock } from "../util/clock.ts";
import { noop } from "../util/tasks.ts";
import { ensureTempFolder } from "../../storage/node/sqlite_temp.ts";
import { Connection } from "./connection.ts";
import type { CopyOptions } from "./copy.ts";
import { createDatabase } from "./database.ts";
import { SqliteMachine } from "./machine.ts";
import { startWorker, Thread } from "./thread.ts";
import type { Database, DatabaseOptions } from "./types.ts";

export {
  connectDrizzle,
  type DrizzleDriver,
  type DrizzleMethods,
} from "./drizzle.ts";
export { createKyselyDialect } from "./kysely.ts";
export { SqlError } from "./sql_error.ts";
export type * from "./types.ts";

const MAX_PART_BYTES = 512 << 10;
/** How long writes wait for a member that has died while it held the lock. */
const HOLD_MS = 1_000;

// `startMember` checks all other options.
const OPTIONS = z.object({
  directory: z.string(),
  machine: z.optional(z.never("no machine, because the database has its own")),
  importFrom: z.optional(PATH),
  extensions: z.optional(z.array(PATH)),
  setup: z.optional(z.instanceof(URL, {
    error: "the URL of a module, whose default export defines the functions",
  })),
  limits: z.optional(z.object({
    maxEntryBytes: z.optional(wholeNumber(16 << 10)),
  })),
});

const ALL_OPTIONS: CallShape<DatabaseOptions> = {
  ...OPTIONS.shape,
  ...MEMBER_OPTIONS,
  admin: z.unknown(),
  recovery: z.unknown(),
  secret: z.unknown(),
  tcp: z.unknown(),
};

/**
 * Starts this process's member of a replicated SQLite database. It bootstraps,
 * joins or resumes a group as `startMember` does.
 *
 * Every member holds the whole database and accepts reads and writes. A write
 * resolves once a quorum has flushed it to disk, and reads are linearizable by
 * default. Transactions are serializable, but **their callbacks may run again
 * after a failure**, so keep other side effects out of them.
 *
 * See `docs/guides/sqlite.md` and `docs/guides/sqlite-orms.md`.
 *
 * @param options Usually `address`, `members`, `directory` and, across servers,
 * `secret`. All options of `startMember` apply except `machine` and `storage`.
 * @returns The database. Its `group` is the member, which you can pass to
 * `adminApp` and `shutDownOnSignal`.
 * @throws {TypeError | RangeError} If an option is invalid, or if the file in
 * `importFrom` is refused.
 * @throws {RaftError} The codes of `startMember`.
 *
 * @example Create a table and query it
 * ```ts
 * import { openDatabase } from "@balsa/raft/sqlite";
 * import { mkdtempSync } from "node:fs";
 * import { tmpdir } from "node:os";
 *
 * await using db = await openDatabase({
 *   address: "127.0.0.1:7143",
 *   members: ["127.0.0.1:7143"], // Three in production
 *   directory: mkdtempSync(`${tmpdir()}/balsa-`),
 * });
 * await db.migrate(["CREATE TABLE users (name TEXT)"]);
 * await db.run("INSERT INTO users VALUES (?)", ["Ada"]);
 * console.log((await db.get("SELECT name FROM users"))?.name); // Ada
 * ```
 */
export async function openDatabase(
  options: DatabaseOptions,
): Promise<Database> {
  options = copyOptions(options, ALL_OPTIONS);
  parseOptions("Cannot open the database", OPTIONS, options);
  const { extensions, importFrom, setup, ...member } = options;
  const { clock = systemClock(), directory, limits, signal, transport } =
    member;
  const path = resolveDataPath(
    "Cannot open the database: directory",
    directory,
  );
  // Fail fast on an old runtime, a missing extension or a faulty `setup`.
  new Connection(":memory:", "read", { extensions }).close();
  const timeoutMs = limits?.timeoutMs ?? 10_000;
  const engine = { extensions, setup: setup?.href, timeoutMs };
  if (setup !== undefined) await checkSetup(engine);
  const machine = new SqliteMachine({ clock, directory, ...engine });
  const group = await startMember({ ...member, clock, machine });
  const entryBytes = limits?.maxEntryBytes ?? transport?.maxCommandBytes;
  const db = runDetached(() =>
    createDatabase(group, machine, {
      clock,
      holdMs: scaleToElections(HOLD_MS, group),
      timeoutMs,
      partBytes: Math.min(MAX_PART_BYTES, (entryBytes ?? Infinity) / 4),
    })
  );
  try {
    ensureTempFolder(new DatabaseSync(":memory:"), path);
    if (importFrom !== undefined) await db.importOnce(importFrom, { signal });
    return db;
  } catch (error) {
    await group.stop().catch(noop);
    throw error;
  }
}

async function checkSetup(options: CopyOptions): Promise<void> {
  const worker = startWorker({ ...options, mode: "read", path: ":memory:" });
  const thread = new Thread(worker);
  try {
    await thread.call("query", []);
  } catch (cause) {
    const action = "Cannot open the database: the module in setup has failed";
    throw new TypeError(`${action}: ${messageOf(cause)}`, { cause });
  } finally {
    thread.stop();
  }
}
