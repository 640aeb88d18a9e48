/**
 * The samples that need SQLite.
 *
 * @module
 */
import { join } from "node:path";
import { KvStorage, openSqliteKv } from "@balsa/raft/storage/kv";
import { createDatabase } from "../../../src/sqlite/database.ts";
import { SqliteMachine } from "../../../src/sqlite/machine.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { MEMBER, type Sample } from "./sample.ts";
import { TABLES } from "./samples.ts";

const MIGRATIONS = ["CREATE TABLE t (round INTEGER, body TEXT)"];

/** A replicated database. `openDatabase` would allocate 64 MiB for its log. */
export const DATABASE: Sample = {
  name: "sqlite",
  async start(host) {
    const clock = systemClock();
    const machine = new SqliteMachine({
      clock,
      directory: temporaryDirectory(),
    });
    const group = await host.startGroup({ ...MEMBER, group: 1, machine });
    const options = { ...MEMBER.limits, clock, holdMs: 200, partBytes: 1_024 };
    const db = createDatabase(group, machine, options);
    return {
      async write(round) {
        await db.migrate(MIGRATIONS);
        // The row is large enough to need several log entries.
        await db.run("INSERT INTO t VALUES (?, ?)", [round, "x".repeat(5_000)]);
      },
      read: async () => [
        await db.all("SELECT round, length(body) AS length FROM t"),
        await db.get("PRAGMA integrity_check"),
      ],
      checksum: () => machine.checksum(),
    };
  },
};

/** A member that stores its log and snapshots in a SQLite file. */
const ENGINE: Sample = {
  ...TABLES,
  name: "sqlite_engine",
  storage: (directory) =>
    new KvStorage({
      open: () => openSqliteKv({ path: join(directory, "raft.db") }),
    }),
};

export const SQLITE_SAMPLES: readonly Sample[] = [DATABASE, ENGINE];
