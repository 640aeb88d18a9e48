/**
 * The Vitest file of `better_auth_test.ts`. It starts the member in `MEMBER`, and
 * gives it to Better Auth's suites through the ORM in `ORM`.
 */
import process from "node:process";
import {
  connectDrizzle,
  createKyselyDialect,
  openDatabase,
} from "@balsa/raft/sqlite";
import * as shipped from "@better-auth/test-utils/adapter";
import { drizzleAdapter } from "better-auth/adapters/drizzle";
import { getAuthTables } from "better-auth/db";
import { getAdapter } from "better-auth/db/adapter";
import { relations } from "drizzle-orm";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { drizzle } from "drizzle-orm/sqlite-proxy";
import * as kysely from "kysely";
import { afterAll, expect, test } from "vitest";
import { createAuth } from "./auth.ts";

const db = await openDatabase(JSON.parse(process.env.MEMBER));
afterAll(() => db.close());

/** The suites change the schema in ways that need a fresh start. */
async function dropTables() {
  const tables = await db.all(
    "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%'",
  );
  if (tables.length === 0) return;
  const drops = tables.map(({ name }) => [`DROP TABLE "${name}"`]);
  await db.batch(drops, { foreignKeys: false });
}

function columnOf({ references, type }, id) {
  if (references?.field === "id") return id();
  if (type === "string") return text();
  if (type === "number") return integer();
  if (type === "boolean") return integer({ mode: "boolean" });
  if (type === "date") return integer({ mode: "timestamp_ms" });
  return text({ mode: "json" });
}

/** Returns the tables and relations that an application would have generated. */
function schemaOf(options) {
  const models = getAuthTables(options);
  const id = options.advanced?.database?.generateId === "serial"
    ? integer
    : text;
  const schema = {};
  const links = [];
  for (const { fields, modelName } of Object.values(models)) {
    const columns = { id: id().primaryKey() };
    for (const [name, field] of Object.entries(fields)) {
      const column = field.fieldName ?? name;
      columns[column] = columnOf(field, id);
      if (field.references === undefined) continue;
      const { field: key, model } = field.references;
      const parent = models[model];
      links.push({
        child: modelName,
        column,
        parent: parent?.modelName ?? model,
        key: parent?.fields[key]?.fieldName ?? key,
        isUnique: field.unique,
      });
    }
    schema[modelName] = sqliteTable(modelName, columns);
  }
  for (const [name, table] of Object.entries(schema)) {
    schema[`${name}Relations`] = relations(table, ({ many, one }) => {
      const named = {};
      for (const { child, column, isUnique, key, parent } of links) {
        if (child === name) {
          const references = [schema[parent][key]];
          const fields = [table[column]];
          named[parent] = one(schema[parent], { fields, references });
        } else if (parent === name && isUnique) {
          named[child] = one(schema[child]);
        } else if (parent === name) named[`${child}s`] = many(schema[child]);
      }
      return named;
    });
  }
  return schema;
}

const ADAPTERS = {
  async kysely(options, transaction) {
    const dialect = createKyselyDialect(db, kysely);
    const database = { dialect, type: "sqlite", transaction };
    const adapter = await getAdapter({ ...options, database });
    return () => adapter;
  },
  drizzle(options, transaction) {
    const schema = schemaOf(options);
    const orm = connectDrizzle(db, (...to) => drizzle(...to, { schema }));
    const config = { provider: "sqlite", schema, transaction };
    return drizzleAdapter(orm, config);
  },
};

test("the guide's setup migrates once, and shares its sessions", async () => {
  const options = {
    baseURL: "http://localhost",
    secret: crypto.randomUUID(),
    emailAndPassword: { enabled: true },
  };
  const [first, second] = await Promise.all([
    createAuth(db, options),
    createAuth(db, options),
  ]);
  const body = {
    name: "Ada",
    email: "ada@example.com",
    password: "difference",
  };
  const { headers } = await first.api.signUpEmail({
    body,
    returnHeaders: true,
  });
  const cookie = headers.get("set-cookie");
  const session = await second.api.getSession({ headers: { cookie } });
  expect(session.user.name).toBe("Ada");
}, 60_000);

for (const [name, createSuite] of Object.entries(shipped)) {
  if (!name.endsWith("TestSuite") || name === "createTestSuite") continue;
  // The guide leaves this option off, which would skip one suite.
  const transaction = name === "transactionsTestSuite";
  const suite = await shipped.testAdapter({
    adapter: (options) => ADAPTERS[process.env.ORM](options, transaction),
    async runMigrations(options) {
      await dropTables();
      await createAuth(db, options);
    },
    tests: [createSuite()],
  });
  suite.execute();
}
