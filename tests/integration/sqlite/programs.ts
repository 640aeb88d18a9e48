/**
 * Generates schemas and calls. Few tables and ids make collisions likely.
 *
 * @module
 */
import * as fc from "fast-check";

export type Call =
  | { readonly kind: "run" | "all" | "get"; readonly sql: string }
  | { readonly kind: "exec" | "batch" | "migrate"; readonly script: string[] }
  | {
    readonly kind: "transaction";
    readonly calls: Call[];
    readonly throws: boolean;
  };

export const KEYS_ON = "PRAGMA foreign_keys = ON";
export const KEYS_OFF = "PRAGMA foreign_keys = OFF";
export const TABLES = ["a", "b", "c"] as const;

/** A template whose placeholders are generated. */
function text(parts: TemplateStringsArray, ...values: fc.Arbitrary<unknown>[]) {
  return fc.tuple(...values).map((drawn) => String.raw(parts, ...drawn));
}

const pick = fc.constantFrom;
const table = pick(...TABLES);
const id = pick(1, 2, 3, 4, "NULL");
const value = pick("1", "2.5", "'x;'", "x'00ff'", "NULL", "-1");
const action = pick("CASCADE", "CASCADE", "SET NULL", "RESTRICT", "NO ACTION");
const timing = pick("", "", "DEFERRABLE INITIALLY DEFERRED");
const conflict = pick("", "", "OR REPLACE", "OR IGNORE", "OR FAIL");
const returning = pick("", "RETURNING *");
const columns = text`(id INTEGER PRIMARY KEY,
  parent REFERENCES ${table} ON DELETE ${action} ON UPDATE ${action} ${timing},
  value ${pick("", "TEXT", "UNIQUE", "CHECK (value <> -1)")})`;
const event = pick("AFTER INSERT", "AFTER UPDATE", "BEFORE DELETE");
const reaction = fc.oneof(
  text`INSERT INTO log VALUES (${value})`,
  text`DELETE FROM ${table} WHERE id = ${id}`,
  text`SELECT RAISE(ABORT, 'no') FROM log WHERE value = ${value}`,
);
const trigger =
  text`CREATE TRIGGER IF NOT EXISTS g${id} ${event} ON ${table} BEGIN ${reaction}; END`;
const query = text`SELECT * FROM ${table} WHERE id >= ${id} ORDER BY id`;
const write = fc.oneof(
  text`INSERT ${conflict} INTO ${table} VALUES (NULL, 1, NULL), (${id}, ${id}, ${value}) ${returning}`,
  text`UPDATE ${conflict} ${table} SET ${
    pick("id", "parent")
  } = ${id} WHERE id = ${id} ${returning}`,
  text`UPDATE ${conflict} ${table} SET value = ${value} ${returning}`,
  text`DELETE FROM ${table} WHERE id = ${id} ${returning}`,
);
const statement = fc.oneof(
  { arbitrary: write, weight: 6 },
  query,
  trigger,
  pick(
    "DROP TABLE IF EXISTS unrelated",
    "CREATE TABLE unrelated (id)",
    "PRAGMA defer_foreign_keys = ON",
    "SELEC",
  ),
);
const statements = fc.array(statement, { minLength: 1, maxLength: 3 });
const rebuild = fc.tuple(table, columns, id).map(([name, columns, lost]) => [
  `CREATE TABLE rebuilt ${columns}`,
  `INSERT INTO rebuilt SELECT * FROM ${name} WHERE id IS NOT ${lost}`,
  `DROP TABLE ${name}`,
  `ALTER TABLE rebuilt RENAME TO ${name}`,
]);
const optionalWrite = fc.array(write, { maxLength: 1 });
const script = fc.oneof(
  statements,
  statements.map((rest) => [KEYS_ON, ...rest]),
  rebuild,
  fc.tuple(optionalWrite, fc.oneof(rebuild, statements), optionalWrite)
    .map((
      [first, middle, last],
    ) => [...first, KEYS_OFF, ...middle, KEYS_ON, ...last]),
);

const backup = table.map((name) => [
  `CREATE TEMP TABLE kept AS SELECT value FROM ${name}`,
  "INSERT INTO log SELECT * FROM kept",
  "DROP TABLE kept",
]);
const writes = fc.array(write, { minLength: 1, maxLength: 2 });
const enclose = (body: fc.Arbitrary<string[]>, ...pairs: [string, string][]) =>
  fc.tuple(pick(...pairs), body)
    .map(([[first, last], middle]) => [first, ...middle, last]);
const COMMITS: [string, string][] = [
  ["", ""],
  ["BEGIN", "COMMIT"],
  ["BEGIN IMMEDIATE; PRAGMA defer_foreign_keys = ON", "END"],
  [`BEGIN; ${KEYS_OFF}`, "COMMIT"],
  ["SAVEPOINT s", "RELEASE s"],
];

/** A script for a connection of its own, as other migration tools run it. */
export const MIGRATION: fc.Arbitrary<string> = fc.array(
  fc.oneof(
    enclose(fc.oneof(writes, backup), ...COMMITS),
    enclose(
      writes,
      ["BEGIN", "ROLLBACK"],
      ["SAVEPOINT s", "ROLLBACK TO s; RELEASE s"],
    ),
    enclose(enclose(fc.oneof(rebuild, writes), ...COMMITS), [
      KEYS_OFF,
      KEYS_ON,
    ]),
    fc.array(pick("PRAGMA recursive_triggers = ON", "PRAGMA cache_size = 9")),
    fc.array(trigger, { maxLength: 1 }),
  ),
  { minLength: 1, maxLength: 3 },
).map((parts) => parts.flat().join(";\n"));

function transaction(depth: number): fc.Arbitrary<Call> {
  const call = fc.oneof(
    fc.record({ kind: pick("run", "all", "get"), sql: statement }),
    fc.record({ kind: pick("exec", "batch"), script: statements }),
    ...depth > 0 ? [transaction(depth - 1)] : [],
  );
  return fc.record({
    kind: pick("transaction"),
    calls: fc.array(call, { maxLength: 4 }),
    throws: pick(false, false, true),
  });
}

/** The script that fills a file to import. A row whose parent is 4 is an orphan. */
export const FILE: fc.Arbitrary<string> = fc.tuple(
  text`CREATE TABLE log (value); CREATE TABLE unrelated (id)`,
  ...TABLES.map((name) => text`CREATE TABLE ${pick(name)} ${columns};
      INSERT INTO ${pick(name)} (parent) VALUES (NULL), (1), (${
        pick(2, 3, 4)
      })`
  ),
  fc.array(trigger, { maxLength: 2 }),
).map((parts) => parts.flat().join(";\n"));

export const CALL: fc.Arbitrary<Call> = fc.oneof(
  fc.record({ kind: pick("run"), sql: statement }),
  fc.record({ kind: pick("all", "get"), sql: query }),
  {
    arbitrary: fc.record({ kind: pick("exec", "batch", "migrate"), script }),
    weight: 3,
  },
  transaction(2),
);
