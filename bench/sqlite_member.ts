/**
 * The loads on a member of a replicated database, and on a plain database.
 *
 * @module
 */
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { openDatabase } from "@balsa/raft/sqlite";
import * as z from "zod";
import type { Place, Served } from "./member_process.ts";
import { rate } from "./stats.ts";
import { sleep } from "../tests/support/waiting.ts";

export const KEY_BYTES = 32;
export const VALUE_BYTES = 100;

/** Random keys use the table and the statement of `dqlite-benchmark`. */
const TABLES = {
  ascending: {
    columns: "key INTEGER PRIMARY KEY, value TEXT",
    newKey: () => null,
  },
  random: {
    columns: "key TEXT, value TEXT, UNIQUE(key)",
    newKey: () => crypto.randomUUID().slice(0, KEY_BYTES),
  },
} as const;
const INSERT = "INSERT OR REPLACE INTO model(key, value) VALUES(?, ?)";
const VALUE = "v".repeat(VALUE_BYTES);

/** A load of single-row inserts. */
export interface Inserts {
  readonly keys: keyof typeof TABLES;
  readonly inFlight: number;
  readonly seconds: number;
}

export const INSERTS: z.ZodType<Inserts> = z.object({
  keys: z.enum(["ascending", "random"]),
  inFlight: z.int(),
  seconds: z.number(),
});

const ROWS_PER_MB = 1_000;
const ADD_MB = `
  WITH RECURSIVE n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n LIMIT ${ROWS_PER_MB})
  INSERT INTO model(value) SELECT randomblob(1000) FROM n`;
const UPDATE = `
  UPDATE model SET value = randomblob(1000)
  WHERE key = (SELECT 1 + abs(random()) % max(key) FROM model)`;
const UPDATE_EVERY_MS = 20;

function emptyTable(keys: Inserts["keys"]): string {
  const { columns } = TABLES[keys];
  return `DROP TABLE IF EXISTS model; CREATE TABLE model (${columns})`;
}

/** Returns the rate without replication. The inserts in flight share a commit. */
export function measurePlain(
  directory: string,
  { inFlight, keys, seconds }: Inserts,
): number {
  const db = new DatabaseSync(
    join(mkdtempSync(join(directory, "plain-")), "db"),
  );
  db.exec("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL");
  db.exec(emptyTable(keys));
  const insert = db.prepare(INSERT);
  const end = performance.now() + 1_000 * seconds;
  let count = 0;
  for (; performance.now() < end; count += inFlight) {
    db.exec("BEGIN");
    for (let at = 0; at < inFlight; at++) {
      insert.run(TABLES[keys].newKey(), VALUE);
    }
    db.exec("COMMIT");
  }
  db.close();
  return count / seconds;
}

/** Starts a member with the actions of `sqlite.ts` and `sqlite_large.ts`. */
export async function startSqlite(
  { directory, id, members }: Place,
  trailing: number | undefined,
): Promise<Served> {
  let peakBytes = 0;
  const sample = () =>
    peakBytes = Math.max(peakBytes, process.memoryUsage.rss());
  setInterval(sample, 100);
  // Without an id, a member with an empty directory joins as a new member.
  const address = members[id - 1];
  const db = await openDatabase({
    address,
    members,
    directory,
    snapshots: { trailing },
  });
  let isUpdating = false;
  let longestUpdate = Promise.resolve(0);
  const keepUpdating = async () => {
    let longestMs = 0;
    for (isUpdating = true; isUpdating; await sleep(UPDATE_EVERY_MS)) {
      const startedAt = performance.now();
      await db.run(UPDATE);
      longestMs = Math.max(longestMs, performance.now() - startedAt);
    }
    return longestMs;
  };
  return {
    member: db.group,
    actions: {
      empty: (load) => db.exec(emptyTable(INSERTS.parse(load).keys)),
      insert(load): Promise<number> {
        const { inFlight, keys, seconds } = INSERTS.parse(load);
        const { newKey } = TABLES[keys];
        return rate(() => db.run(INSERT, [newKey(), VALUE]), inFlight, seconds);
      },
      async fill(megabytes): Promise<void> {
        await db.exec(emptyTable("ascending"));
        for (let left = z.int().parse(megabytes); left > 0; left--) {
          await db.run(ADD_MB);
        }
      },
      update: () => db.run(UPDATE),
      startUpdates(): void {
        longestUpdate = keepUpdating();
      },
      stopUpdates(): Promise<number> {
        isUpdating = false;
        return longestUpdate;
      },
      peakBytes(): number {
        const bytes = sample();
        peakBytes = 0;
        return bytes;
      },
      transferLeadership: (to) =>
        db.group.transferLeadership(z.int().parse(to)),
    },
  };
}
