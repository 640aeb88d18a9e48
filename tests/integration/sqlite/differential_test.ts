/**
 * Runs generated programs on `node:sqlite` and on Balsa. The only differences
 * allowed are those documented under "Migrations" and "Foreign keys" in the guide.
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import * as fc from "fast-check";
import { copyFileSync, rmSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { it } from "node:test";
import { openDatabase, type Transaction } from "@balsa/raft/sqlite";
import { listOf, SEED } from "../../support/core/properties/property.ts";
import { scaled } from "../../support/effort.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { alone } from "./members.ts";
import {
  CALL,
  type Call,
  FILE,
  KEYS_OFF,
  KEYS_ON,
  MIGRATION,
  TABLES,
} from "./programs.ts";

const CONTENTS = [
  "SELECT sql FROM sqlite_schema WHERE name NOT LIKE 'balsa%' ORDER BY name",
  ...[...TABLES, "log"].map((table) => `SELECT * FROM ${table} ORDER BY rowid`),
];
const CHANGES_ROWS = /^(?:INSERT|UPDATE|DELETE)/;
const DROP = /^DROP TABLE (\w)$/;
const NEW_ORPHAN = /^FOREIGN KEY constraint failed: a row of \w has no parent$/;

interface Outcome {
  readonly value?: unknown;
  readonly error?: string;
}

async function settle(action: () => unknown): Promise<Outcome> {
  try {
    return { value: await action() };
  } catch (error) {
    assert(error instanceof Error);
    const place =
      /^Cannot apply migration \d+: | \(statement \d+ of \d+\)|\. No applied migration .*/g;
    return { error: error.message.replace(place, "") };
  }
}

/** The body of a transaction, which carries on after errors. */
async function performAll(
  { calls, throws }: Extract<Call, { kind: "transaction" }>,
  perform: (call: Call) => unknown,
): Promise<Outcome[]> {
  const outcomes = [];
  for (const call of calls) outcomes.push(await settle(() => perform(call)));
  if (throws) throw new Error(JSON.stringify(outcomes));
  return outcomes;
}

function summarize(sql: string, result: { rows: unknown; changes: unknown }) {
  return [result.rows, CHANGES_ROWS.test(sql) && result.changes];
}

async function performOnBalsa(db: Transaction, call: Call): Promise<unknown> {
  switch (call.kind) {
    case "run":
      return summarize(call.sql, await db.run(call.sql));
    case "all":
    case "get":
      return await db[call.kind](call.sql);
    case "batch":
      return (await db.batch(call.script.map((sql) => [sql])))
        .map((result, at) => summarize(call.script[at] ?? "", result));
    case "transaction":
      return await db.transaction((tx) =>
        performAll(call, (it) => performOnBalsa(tx, it))
      );
    default:
      return await db.exec(call.script.join(";"));
  }
}

function openPlain(path: string): DatabaseSync {
  const db = new DatabaseSync(path);
  db.exec("PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY");
  return db;
}

function selectPlain(db: DatabaseSync, sql: string) {
  return db.prepare(sql).all().map((row) => ({ ...row }));
}

function dropsParent(db: DatabaseSync, sql: string): boolean {
  const dropped = DROP.exec(sql)?.[1];
  return dropped !== undefined &&
    [...TABLES, "rebuilt"].some((child) =>
      child !== dropped && db.prepare(`
      SELECT 1 FROM ${child}, pragma_foreign_key_list('${child}')
      WHERE parent NOTNULL AND "table" = ?`).get(dropped)
    );
}

/**
 * True if Balsa scans for orphans instead of trusting SQLite's counter of deferred
 * violations. Existing orphans skew that counter: repairing one masks a new
 * violation, and rewriting one reports a false violation.
 */
function isValidatedByResult(call: Call): boolean {
  return call.kind === "migrate" && call.script.includes(KEYS_ON);
}

async function performOnPlain(db: DatabaseSync, call: Call): Promise<unknown> {
  const run = (sql: string) => {
    // In Balsa, DROP TABLE never cascades to another table.
    const pragma = dropsParent(db, sql) ? KEYS_OFF : sql;
    if (pragma === KEYS_ON || pragma === KEYS_OFF) {
      // The PRAGMA has no effect inside a transaction.
      db.exec(`COMMIT; ${pragma}; SAVEPOINT call`);
    }
    const rows = selectPlain(db, sql);
    return summarize(sql, {
      rows,
      changes: selectPlain(db, "SELECT changes() n")[0]?.n,
    });
  };
  const perform = () => {
    if (call.kind === "transaction") {
      return performAll(call, (it) => performOnPlain(db, it));
    }
    if ("script" in call) {
      const results = call.script.map(run);
      return call.kind === "batch" ? results : undefined;
    }
    if (call.kind === "run") return run(call.sql);
    const rows = selectPlain(db, call.sql);
    return call.kind === "get" ? rows[0] : rows;
  };
  db.exec("SAVEPOINT call");
  try {
    const value = await perform();
    // Reset the skewed counter, so that it cannot fail the commit.
    if (isValidatedByResult(call)) db.exec("PRAGMA defer_foreign_keys = OFF");
    db.exec("RELEASE call");
    return value;
  } catch (error) {
    db.exec("ROLLBACK TO call; RELEASE call");
    throw error;
  }
}

function listOrphans(db: DatabaseSync): string[] {
  return TABLES.flatMap((it) =>
    selectPlain(
      db,
      `
      SELECT t.parent, t.rowid
      FROM pragma_foreign_key_check('${it}') k JOIN ${it} t ON t.rowid = k.rowid`,
    ).map((row) => it + JSON.stringify(row))
  );
}

/** Makes a call on the file at `path`, and describes what it did. */
async function predict(path: string, call: Call) {
  using db = openPlain(path);
  const before = listOrphans(db);
  const script = "script" in call ? call.script : [];
  const hasKeysOff = script.some((sql) => sql === KEYS_OFF || DROP.test(sql));
  return {
    outcome: await settle(() => performOnPlain(db, call)),
    addsOrphans: listOrphans(db).some((it) => !before.includes(it)),
    hasKeysOff,
    isMixed: hasKeysOff &&
      (script[0] !== KEYS_OFF || script.at(-1) !== KEYS_ON),
  };
}

async function compare(file: string, calls: Call[]) {
  const folder = temporaryDirectory();
  using _ = { [Symbol.dispose]: () => rmSync(folder, { recursive: true }) };
  const [path, trial] = [`${folder}/plain`, `${folder}/trial`];
  {
    using plain = openPlain(path);
    plain.exec(`${KEYS_OFF}; ${file}`);
  }
  await using db = await openDatabase(
    alone({
      directory: `${folder}/member`,
      importFrom: path,
      tuning: { tickMs: 10 },
    }),
  );
  const migrations: string[] = [];
  for (const call of calls) {
    copyFileSync(path, trial);
    const { addsOrphans, hasKeysOff, isMixed, outcome } = await predict(
      trial,
      call,
    );
    const actual = await settle(async () => {
      if (call.kind !== "migrate") return await performOnBalsa(db, call);
      await db.migrate([...migrations, call.script.join(";")]);
      migrations.push(call.script.join(";"));
      return undefined;
    });
    const { error = "" } = actual;
    if (isValidatedByResult(call) && addsOrphans && !outcome.error) {
      assertMatch(error, NEW_ORPHAN, JSON.stringify(call));
      continue;
    }
    const isRefused = isMixed && call.kind !== "migrate" &&
        error.includes("would not cascade") ||
      hasKeysOff && addsOrphans && error.includes("FOREIGN KEY");
    const isCheckedLater = isMixed && outcome.error?.includes("FOREIGN KEY");
    // The violation was gone by the commit, so plain SQLite cannot follow.
    if (isCheckedLater && !error) return;
    if (!isRefused && !isCheckedLater) {
      assertEquals(actual, outcome, JSON.stringify(call));
    }
    if (!error) copyFileSync(trial, path);
  }
  using plain = openPlain(path);
  for (const sql of CONTENTS) {
    assertEquals(await db.all(sql), selectPlain(plain, sql));
  }
}

/** Runs each script as it is, without a transaction around it. */
async function compareMigrations(file: string, scripts: string[]) {
  const folder = temporaryDirectory();
  using _ = { [Symbol.dispose]: () => rmSync(folder, { recursive: true }) };
  const [path, trial] = [`${folder}/plain`, `${folder}/trial`];
  {
    using plain = openPlain(path);
    plain.exec(`${KEYS_OFF}; ${file}`);
  }
  const directory = `${folder}/member`;
  await using db = await openDatabase(
    alone({ directory, importFrom: path, tuning: { tickMs: 10 } }),
  );
  const applied: string[] = [];
  for (const script of scripts) {
    copyFileSync(path, trial);
    using plain = openPlain(trial);
    const before = listOrphans(plain);
    const expected = await settle(() => plain.exec(script));
    const { error } = await settle(() => db.migrate([...applied, script]));
    // The violation was gone by the end, so plain SQLite cannot follow.
    if (expected.error?.includes("FOREIGN KEY") && !error) return;
    const isSound = !expected.error &&
      listOrphans(plain).every((it) => before.includes(it));
    assertEquals(!error, isSound, `${script}: ${error ?? expected.error}`);
    if (!error) {
      applied.push(script);
      copyFileSync(trial, path);
    }
    using kept = openPlain(path);
    for (const sql of CONTENTS) {
      assertEquals(await db.all(sql), selectPlain(kept, sql), script);
    }
  }
}

for (
  const [what, sql] of Object.entries({
    "adds an orphan": "INSERT INTO a VALUES (3, 9)",
    "adds an orphan and repairs one": "INSERT INTO a VALUES (3, 9), (4, 1)",
    "rewrites an old orphan": "REPLACE INTO a VALUES (2, 4)",
  })
) {
  it(`validates a migration that ${what} by its result`, () =>
    compare(
      `CREATE TABLE log (value); CREATE TABLE b (parent); CREATE TABLE c (parent);
      CREATE TABLE a (id INTEGER PRIMARY KEY,
        parent REFERENCES a DEFERRABLE INITIALLY DEFERRED);
      INSERT INTO a VALUES (1, NULL), (2, 4)`,
      [{ kind: "migrate", script: [KEYS_ON, sql] }],
    ));
}

// Both counts scale, so that the full effort runs far more programs than CI.
for (let seed = SEED; seed < SEED + scaled(20); seed++) {
  it(`gives the results and contents of plain SQLite, or a documented refusal (seed ${seed})`, () =>
    fc.assert(
      fc.property(FILE, listOf(CALL, 30), compare),
      { seed, numRuns: scaled(20), endOnFailure: true },
    ));

  it(`migrates as plain SQLite does, or changes nothing (seed ${seed})`, () =>
    fc.assert(
      fc.property(FILE, listOf(MIGRATION, 12), compareMigrations),
      { seed, numRuns: scaled(20), endOnFailure: true },
    ));
}
