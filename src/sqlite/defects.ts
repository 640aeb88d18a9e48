/**
 * Finds the tables and views that cannot be used. SQLite looks at a trigger, a
 * view, a default or a foreign key only when a statement needs it.
 *
 * @module
 */
import { quoteName, quoteText } from "../codec/sql_text.ts";
import type { Connection } from "./connection.ts";
import { SqlError } from "./sql_error.ts";

const OBJECTS = `
  SELECT name, type, name COLLATE NOCASE IN
    (SELECT tbl_name FROM sqlite_schema WHERE type = 'trigger')
  FROM pragma_table_list
  WHERE schema = 'main' AND type <> 'shadow' AND name NOT GLOB 'sqlite_*'`;

/** Returns an error for each of SQLite's reasons, which omit the object's name. */
export function findDefects(connection: Connection): Map<string, SqlError> {
  const defects = new Map<string, SqlError>();
  const attempt = (name: string, toSql: () => string) => {
    try {
      connection.compile(toSql());
    } catch (error) {
      if (!(error instanceof SqlError)) throw error;
      // A view needs no trigger for every kind of write.
      if (error.message.endsWith("because it is a view")) return;
      const message = `${name} would be unusable: ${error.message}`;
      defects.set(error.message, new SqlError(error.errcode, message));
    }
  };
  const objects = connection.query(OBJECTS) as [string, string, bigint][];
  for (const [name, type, hasTriggers] of objects) {
    const table = `main.${quoteName(name)}`;
    if (type === "table" || hasTriggers) {
      attempt(name, () => `INSERT INTO ${table} DEFAULT VALUES`);
    }
    if (type !== "table") attempt(name, () => `SELECT * FROM ${table}`);
    if (!hasTriggers) continue;
    const columns = `SELECT group_concat(format('"%w" = NULL', name))
      FROM pragma_table_info(${quoteText(name)}, 'main')`;
    attempt(name, () => `UPDATE ${table} SET ${connection.control(columns)}`);
    attempt(name, () => `DELETE FROM ${table}`);
  }
  return defects;
}
