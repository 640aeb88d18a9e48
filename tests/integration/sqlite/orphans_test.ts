/**
 * An orphan is old only if the same row had the same missing value in the same
 * foreign key. Each script runs on `node:sqlite` too, where a label in every row
 * shows which orphans are new, whatever the script has renamed or rebuilt.
 */
import {
  assert,
  assertEquals,
  assertMatch,
  assertRejects,
  assertThrows,
} from "@std/assert";
import * as fc from "fast-check";
import { DatabaseSync } from "node:sqlite";
import { it } from "node:test";
import { type Database, openDatabase, SqlError } from "@balsa/raft/sqlite";
import { SEED } from "../../support/core/properties/property.ts";
import { scaled } from "../../support/effort.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { alone } from "./members.ts";
import { KEYS_OFF, KEYS_ON } from "./programs.ts";

const pick = fc.constantFrom;
/** Two keys share a parent, and two share a column. */
const KEYS = [["a", "p"], ["b", "p"], ["a", "q"]] as const;
const NAMES = ["c", "p", "q", "id", "a", "b"] as const;
type Names = Record<typeof NAMES[number], string>;
const LAYOUTS = [
  ["INTEGER PRIMARY KEY", ""],
  ["TEXT PRIMARY KEY", ""],
  ["PRIMARY KEY", "WITHOUT ROWID"],
  ["", ""],
] as const;

const CASE = fc.record({
  layout: pick(...LAYOUTS),
  /** The old orphan is row 5, and its missing value is 9. */
  orphan: pick("9, NULL", "NULL, 9", "9, 9"),
  holder: pick("p", "q"),
  renames: fc.subarray([...NAMES], { maxLength: 2 }),
  rebuild: pick(undefined, undefined, "c", "p", "q"),
  style: pick("new first", "old first", "reordered"),
  edits: fc.shuffledSubarray(
    ["delete", "insert", "move", "swap", "adopt", "touch"] as const,
    { maxLength: 3 },
  ),
  column: pick("a", "b"),
  editsFirst: fc.boolean(),
});
type Case = typeof CASE extends fc.Arbitrary<infer T> ? T : never;

function define(
  { layout }: Case,
  table: string,
  names: Names,
  keys = [...KEYS],
) {
  if (table !== "c") return "(value INTEGER PRIMARY KEY)";
  const constraints = keys.map(([column, parent]) =>
    `FOREIGN KEY (${names[column]}) REFERENCES ${
      names[parent]
    } DEFERRABLE INITIALLY DEFERRED`
  );
  return `(${names.id} ${
    layout[0]
  }, ${names.a}, ${names.b}, label, note, ${constraints}) ${layout[1]}`;
}

function nameAll(n: number, renames: readonly string[] = []): Names {
  const pairs = NAMES.map((name) => {
    const suffix = renames.includes(name) ? "_renamed" : "";
    return [name, `${name}${n}${suffix}`];
  });
  return Object.fromEntries(pairs);
}

/** The gap in the rowids makes a rebuild renumber them. */
function fill(drawn: Case, n: number): string {
  const names = nameAll(n);
  const { c, p, q } = names;
  return `CREATE TABLE ${p} ${define(drawn, "p", names)};
    CREATE TABLE ${q} ${define(drawn, "q", names)};
    CREATE TABLE ${c} ${define(drawn, "c", names)};
    INSERT INTO ${p} VALUES (1); INSERT INTO ${q} VALUES (1);
    INSERT INTO ${names[drawn.holder]} VALUES (9);
    INSERT INTO ${c} VALUES (4, 1, 1, 'gap', 0), (5, ${drawn.orphan}, 'old', 0), (6, 1, 1, 'sound', 0);
    DELETE FROM ${c} WHERE label = 'gap';`;
}

function edit({ column, edits, holder }: Case, names: Names): string[] {
  const { a, b, c } = names;
  const other = names[holder === "p" ? "q" : "p"];
  return edits.flatMap((kind) => ({
    delete: [`DELETE FROM ${c} WHERE label = 'old'`],
    insert: [
      `INSERT INTO ${c} (${names.id}, ${
        names[column]
      }, label) VALUES (7, 9, 'new')`,
    ],
    adopt: [`UPDATE ${c} SET ${names[column]} = 9 WHERE label = 'sound'`],
    swap: [`UPDATE ${c} SET ${a} = ${b}, ${b} = ${a} WHERE label = 'old'`],
    touch: [`UPDATE ${c} SET note = 1`],
    move: [
      `INSERT INTO ${other} VALUES (9)`,
      `DELETE FROM ${names[holder]} WHERE value = 9`,
    ],
  }[kind]));
}

function reshape(drawn: Case, n: number): string[] {
  const { rebuild, renames, style } = drawn;
  const [old, names] = [nameAll(n), nameAll(n, renames)];
  const script = renames.toReversed().map((name) =>
    name === "c" || name === "p" || name === "q"
      ? `ALTER TABLE ${old[name]} RENAME TO ${names[name]}`
      : `ALTER TABLE ${old.c} RENAME ${old[name]} TO ${names[name]}`
  );
  if (rebuild === undefined) return script;
  const keys = style === "reordered" ? KEYS.toReversed() : [...KEYS];
  const [table, columns] = [
    names[rebuild],
    define(drawn, rebuild, names, keys),
  ];
  return script.concat(
    style === "old first"
      ? [
        `CREATE TABLE spare AS SELECT * FROM ${table}`,
        `DROP TABLE ${table}`,
        `CREATE TABLE ${table} ${columns}`,
        `INSERT INTO ${table} SELECT * FROM spare`,
        "DROP TABLE spare",
      ]
      : [
        `CREATE TABLE spare ${columns}`,
        `INSERT INTO spare SELECT * FROM ${table}`,
        `DROP TABLE ${table}`,
        `ALTER TABLE spare RENAME TO ${table}`,
      ],
  );
}

function listOrphans(db: DatabaseSync, names: Names): string[] {
  return KEYS.flatMap(([column, parent]) =>
    db.prepare(`SELECT label FROM ${names.c}
      WHERE ${names[column]} NOT IN (SELECT value FROM ${names[parent]})`)
      .all().map(({ label }) => `${column} ${parent} ${label}`)
  );
}

/** Returns the script, and what plain SQLite makes of it. */
function predict(drawn: Case, n: number) {
  const [old, names] = [nameAll(n), nameAll(n, drawn.renames)];
  const edits = edit(drawn, drawn.editsFirst ? old : names);
  const arrange = (rows: string[], schema: string[]) =>
    drawn.editsFirst ? [...rows, ...schema] : [...schema, ...rows];
  const script = arrange(edits, reshape(drawn, n));
  const switching = arrange(
    ["BEGIN", ...edits, "COMMIT"],
    [KEYS_OFF, ...reshape(drawn, n), KEYS_ON],
  );
  using plain = new DatabaseSync(":memory:");
  plain.exec(`${KEYS_OFF}; ${fill(drawn, n)}`);
  const before = listOrphans(plain, old);
  plain.exec(script.join(";"));
  const isSound = listOrphans(plain, names).every((it) => before.includes(it));
  return { script, switching, isSound };
}

type Scripts = ReturnType<typeof predict>;
const keysOff = { foreignKeys: false };
const PATHS: Record<
  string,
  (db: Database, scripts: Scripts, applied: string[]) => Promise<unknown>
> = {
  async migrate(db, { switching }, applied) {
    await db.migrate([...applied, switching.join(";")]);
    applied.push(switching.join(";"));
  },
  async "migrate with foreignKeys: false"(db, { script }, applied) {
    await db.migrate([...applied, script.join(";")], keysOff);
    applied.push(script.join(";"));
  },
  exec: (db, { switching }) =>
    db.exec(switching.filter((sql) => !/^(BEGIN|COMMIT)$/.test(sql)).join(";")),
  batch: (db, { script }) =>
    db.batch([KEYS_OFF, ...script, KEYS_ON].map((sql) => [sql])),
  "transaction with foreignKeys: false": (db, { script }) =>
    db.transaction(async (tx) => {
      for (const sql of script) await tx.run(sql);
    }, keysOff),
};

/** A rebuild leaves the rows no identity, unless the primary key stays. */
function hidesRows({ layout, rebuild, renames }: Case): boolean {
  return rebuild === "c" && (layout[0] === "" || renames.includes("id"));
}

/** True if a key changes its position as well as the name that set it apart. */
function hidesKeys({ rebuild, renames, style }: Case): boolean {
  return rebuild === "c" && style === "reordered" &&
    renames.some((name) => name !== "c" && name !== "id");
}

/** True if the check can follow the script, as the guide describes it. */
function isTraceable(drawn: Case): boolean {
  const { edits, rebuild, renames } = drawn;
  const addsRow = edits.includes("insert") || edits.includes("adopt");
  return !(hidesRows(drawn) && addsRow) && !hidesKeys(drawn) &&
    !(rebuild === "c" && renames.includes("c"));
}

async function compare(path: string, cases: Case[]): Promise<boolean[]> {
  const importFrom = `${temporaryDirectory()}/db`;
  {
    using plain = new DatabaseSync(importFrom);
    plain.exec(`PRAGMA synchronous = OFF; ${KEYS_OFF}; BEGIN;
      ${cases.map(fill).join("")} COMMIT`);
  }
  await using db = await openDatabase(
    alone({ importFrom, tuning: { tickMs: 10 } }),
  );
  const [applied, verdicts]: [string[], boolean[]] = [[], []];
  for (const [n, drawn] of cases.entries()) {
    const expected = predict(drawn, n);
    const error = await PATHS[path]?.(db, expected, applied)
      .then(() => undefined, (error: unknown) => error);
    const story = `${fill(drawn, n)}\n${expected.script.join(";\n")}\n${error}`;
    assertEquals(error === undefined, expected.isSound, story);
    verdicts.push(expected.isSound);
    if (error === undefined) continue;
    assert(error instanceof SqlError, story);
    assertMatch(error.message, /has no parent/, story);
  }
  return verdicts;
}

for (const [at, path] of Object.keys(PATHS).entries()) {
  it(`${path} refuses new orphans, and keeps old ones through renames and rebuilds`, async () => {
    const verdicts = new Set<boolean>();
    for (let round = 0; round < scaled(5); round++) {
      const seed = SEED + 1000 * at + round;
      const cases = await fc.sample(CASE.filter(isTraceable), {
        seed,
        numRuns: 12,
      });
      for (const it of await compare(path, cases)) verdicts.add(it);
    }
    assertEquals(verdicts.size, 2);
  });
}

it("refuses, as plain SQLite does, a script that trades an old orphan for a new one", async () => {
  const importFrom = `${temporaryDirectory()}/db`;
  using plain = new DatabaseSync(importFrom);
  plain.exec(
    `${KEYS_OFF}; CREATE TABLE p (id PRIMARY KEY); CREATE TABLE q (id PRIMARY KEY);
    CREATE TABLE c (id PRIMARY KEY, a REFERENCES p, b REFERENCES p, d REFERENCES q);
    INSERT INTO q VALUES (9); INSERT INTO c VALUES (1, 9, NULL, NULL), (2, NULL, NULL, 9); ${KEYS_ON}`,
  );
  await using db = await openDatabase(alone({ importFrom }));
  for (
    const addition of [
      "DROP TABLE q",
      "INSERT INTO c (id, a) VALUES (3, 9)",
      "INSERT INTO c (id, b) VALUES (1, 9)",
      "ALTER TABLE p RENAME TO r; INSERT INTO c (id, b) VALUES (1, 9)",
    ]
  ) {
    const script = `PRAGMA defer_foreign_keys = ON; DROP TABLE IF EXISTS other;
      DELETE FROM c WHERE id = 1; ${addition}`;
    const runPlain = () => plain.exec(`BEGIN; ${script}; COMMIT`);
    assertThrows(runPlain, Error, "FOREIGN KEY");
    plain.exec("ROLLBACK");
    await assertRejects(() => db.migrate([script]), SqlError, "FOREIGN KEY");
    await assertRejects(() => db.exec(script), SqlError, "FOREIGN KEY");
  }
});

it("keeps an old orphan without a primary key when VACUUM changes its rowid", async () => {
  const importFrom = `${temporaryDirectory()}/db`;
  using plain = new DatabaseSync(importFrom);
  plain.exec(
    `${KEYS_OFF}; CREATE TABLE c (a REFERENCES p); CREATE TABLE p (id PRIMARY KEY);
    INSERT INTO c (rowid, a) VALUES (5, 9)`,
  );
  await using db = await openDatabase(alone({ importFrom }));
  await db.migrate(["INSERT INTO p VALUES (1); VACUUM"]);
  assertEquals(await db.all("SELECT rowid, a FROM c"), [{ rowid: 1, a: 9 }]);
});
