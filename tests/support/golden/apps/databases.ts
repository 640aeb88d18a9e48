/**
 * The apps with replicated SQLite.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { assertEquals } from "@std/assert";
import { restore } from "@balsa/raft/recovery";
import {
  type Database,
  type DatabaseOptions,
  openDatabase,
} from "@balsa/raft/sqlite";
import { MemoryNetwork } from "@balsa/raft/testing";
import { readMigrationFiles } from "drizzle-orm/migrator";
import { present } from "../../present.ts";
import { temporaryDirectory } from "../../temporary_directory.ts";
import { toPlain } from "../sample.ts";
import {
  type App,
  type Content,
  DEPLOYMENT,
  RESTORED,
  type Running,
  TIMEOUT,
} from "./app.ts";

interface Program extends Pick<App, "diesInWrite" | "name"> {
  readonly memberCount: number;
  /** Its migrations. They would fail if they ran twice. */
  readonly scripts: readonly string[];
  /** Default: passes the scripts to `migrate`. */
  migrate?(db: Database, scripts: readonly string[]): Promise<void>;
  /** Creates the file that it imports. */
  readonly importedSql?: string;
  readonly limits?: DatabaseOptions["limits"];
  /** Queries whose results are the facts. */
  readonly queries: readonly string[];
}

const NOTES = "CREATE TABLE notes (name TEXT PRIMARY KEY, body TEXT NOT NULL)";
const INDEX = "CREATE INDEX notes_by_size ON notes (length(body))";
/** The migration of the release that opens the files. */
const NEXT = "ALTER TABLE notes ADD COLUMN tag TEXT DEFAULT 'next'";
const SCHEMA = "SELECT type, name, sql FROM sqlite_schema ORDER BY name";
const HISTORY = "SELECT * FROM balsa_migrations";

const IMPORTED = `
  PRAGMA page_size = 8192;
  PRAGMA journal_mode = WAL;
  PRAGMA user_version = 7;
  ${NOTES};
  CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE);
  CREATE TABLE settings (
    user INT REFERENCES users, key TEXT, value ANY, PRIMARY KEY (user, key)
  ) STRICT, WITHOUT ROWID;
  CREATE VIRTUAL TABLE search USING fts5(name);
  CREATE TRIGGER searchable AFTER INSERT ON users
    BEGIN INSERT INTO search VALUES (new.name); END;
  CREATE VIEW named AS SELECT name, key, value FROM users JOIN settings ON user = id;
  INSERT INTO users (name) VALUES ('Ada Lovelace'), ('Grace Hopper'), ('deleted');
  DELETE FROM users WHERE name = 'deleted';
  INSERT INTO settings VALUES (1, 'blob', x'00ff'), (1, 'real', 0.1),
    (2, 'integer', 9007199254740993), (2, 'null', NULL), (2, 'text', 'ä😀')`;

const PROGRAMS: readonly Program[] = [
  {
    name: "sqlite_load",
    memberCount: 3,
    scripts: [NOTES, INDEX],
    queries: [SCHEMA, HISTORY],
  },
  {
    name: "sqlite_parts",
    memberCount: 3,
    diesInWrite: true,
    // With the smallest entries, a few parts of a round make small files.
    limits: { maxEntryBytes: 16 << 10 },
    scripts: [NOTES],
    queries: [SCHEMA, HISTORY],
  },
  {
    name: "sqlite_import",
    memberCount: 1,
    importedSql: IMPORTED,
    scripts: [INDEX],
    queries: [
      SCHEMA,
      HISTORY,
      "PRAGMA page_size",
      "PRAGMA user_version",
      "SELECT * FROM named ORDER BY key",
      "SELECT * FROM sqlite_sequence",
      "SELECT name FROM search('hopper')",
    ],
  },
  {
    name: "sqlite_drizzle",
    memberCount: 1,
    scripts: [
      `${NOTES};\n--> statement-breakpoint\nCREATE TABLE tags (name TEXT);`,
      `${INDEX};`,
    ],
    migrate: migrateWithDrizzle,
    queries: [SCHEMA, "SELECT * FROM __drizzle_migrations"],
  },
];

export const DATABASES: readonly App[] = PROGRAMS.map((program) => ({
  name: program.name,
  diesInWrite: program.diesInWrite === true,
  open: (directory) =>
    start(program, directory, DEPLOYMENT, program.memberCount),
  async restore(file) {
    const root = temporaryDirectory();
    const [directory, members] = [join(root, "1"), listMembers(1)];
    await restore({ deployment: RESTORED, directory, file, id: 1, members });
    return await start(program, root, RESTORED, 1);
  },
}));

function listMembers(length: number): { id: number; address: string }[] {
  return Array.from({ length }, (_, at) => ({
    id: at + 1,
    address: `m:${at + 1}`,
  }));
}

async function start(
  program: Program,
  root: string,
  deployment: string,
  memberCount: number,
): Promise<Running> {
  const { migrate = (db, scripts) => db.migrate(scripts), scripts } = program;
  const [network, members] = [new MemoryNetwork(), listMembers(memberCount)];
  const importFrom = prepareImport(program, root);
  await using stack = new AsyncDisposableStack();
  const all: Database[] = [];
  for (const { id } of members) {
    const db = await openDatabase({
      ...{ deployment, id, importFrom, members },
      directory: join(root, `${id}`),
      limits: { ...TIMEOUT, ...program.limits },
      transport: network.transport(),
      log: false,
    });
    all.push(stack.use(db));
  }
  const first = present(all[0]);
  await migrate(first, scripts);
  const opened = stack.move();
  let calls = 0;
  return {
    add: (name, text) =>
      present(all[calls++ % memberCount])
        .run("INSERT INTO notes (name, body) VALUES (?, ?)", [name, text]),
    async read() {
      const found = await Promise.all(all.map((db) => read(db, program)));
      for (const content of found) assertEquals(content, found[0]);
      return present(found[0]);
    },
    async advance() {
      await migrate(first, [...scripts, NEXT]);
      const tags = await first.all("SELECT DISTINCT tag FROM notes");
      assertEquals(tags, [{ tag: "next" }]);
    },
    // The other members have to replay their whole logs.
    snapshot: () => first.group.snapshot(),
    backUp: async (file) =>
      await writeFile(file, (await first.group.backup()).chunks()),
    appliedIndex: () => first.group.status().appliedIndex,
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  };
}

/** Only the first start finds the file. Later ones must remember the import. */
function prepareImport(
  { importedSql }: Program,
  root: string,
): string | undefined {
  if (importedSql === undefined) return undefined;
  const path = join(temporaryDirectory(), "import.db");
  if (existsSync(root)) return path;
  using db = new DatabaseSync(path);
  db.exec(importedSql);
  return path;
}

async function read(db: Database, { queries }: Program): Promise<Content> {
  const check = await db.all("PRAGMA integrity_check");
  assertEquals(check, [{ integrity_check: "ok" }]);
  const notes = await db.all<{ name: string; body: string }>(
    "SELECT name, body FROM notes",
  );
  return {
    rows: notes.map(({ body, name }) => [name, body]),
    facts: toPlain(await Promise.all(queries.map((sql) => db.all(sql)))),
  };
}

/** Puts the scripts in a folder as `drizzle-kit` does, and has Drizzle read it. */
async function migrateWithDrizzle(
  db: Database,
  scripts: readonly string[],
): Promise<void> {
  const migrationsFolder = temporaryDirectory();
  const entries = [];
  for (const [idx, script] of scripts.entries()) {
    const [tag, when] = [`000${idx}_notes`, 1_700_000_000_000 + idx];
    await writeFile(join(migrationsFolder, `${tag}.sql`), script);
    entries.push({ idx, tag, when, breakpoints: true });
  }
  await mkdir(join(migrationsFolder, "meta"));
  const journal = join(migrationsFolder, "meta", "_journal.json");
  await writeFile(journal, JSON.stringify({ dialect: "sqlite", entries }));
  await db.migrate(readMigrationFiles({ migrationsFolder }));
}
