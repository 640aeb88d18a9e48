/**
 * Presents the tables of a replicated database as JSON. A query blocks its
 * member, so each one seeks in a primary key and reads a bounded number of rows.
 * That rules out views and virtual tables.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { toJson } from "../../../codec/json.ts";
import { quoteName, quoteText } from "../../../codec/sql_text.ts";
import type { SqlAccess } from "../../../contracts/sql_access.ts";
import { MAX_PAGE_ROWS } from "../../../machines/define/browse.ts";
import { badRequest } from "../../http_error.ts";
import { phrase, type Words } from "../../../util/phrase.ts";
import { suggest } from "../../../util/suggestions.ts";
import { formatCursor, readCursor, requireTable } from "./pages.ts";
import type { PageQuery, TableReader } from "./schemas.ts";

const MAX_COUNT = 10_000;
const TABLES = `SELECT name FROM pragma_table_list
  WHERE type = 'table' AND name NOT GLOB 'sqlite_*' ORDER BY name`;
/** A cursor lists the key of a row as SQL literals, see {@linkcode toLiteral}. */
const LITERAL = /^(?:-?[\d.]+(?:e[+-]\d+)?|X'\w*'(?:\|\|'')?)$/;

type Select = <Row = [string]>(sql: string) => Promise<Row[]>;
type KeyPart = [expression: string, isDescending: number];

export function readSqlTables(db: SqlAccess, timeoutMs: number): TableReader {
  const select: Select = async (sql) =>
    (await db.query(sql, timeoutMs))?.results[0]?.rows as never[] ?? [];
  const listNames = async () => {
    // Return the names in one row, because the number of rows in a result is
    // limited.
    const [row] = await select(
      `SELECT json_group_array(name) FROM (${TABLES})`,
    );
    return JSON.parse(`${row}`) as string[];
  };
  const count = async (rows: string) =>
    Number(await select(`SELECT count(*) FROM (${rows} LIMIT ${MAX_COUNT})`));
  return {
    async list() {
      const tables = [];
      for (const name of await listNames()) {
        const rowCount = await count(`SELECT 1 FROM ${quoteName(name)}`);
        tables.push({ name, rowCount, isCapped: rowCount === MAX_COUNT });
      }
      return tables;
    },
    async page(query) {
      const { limit = MAX_PAGE_ROWS, table } = query;
      requireTable(await listNames(), table);
      const { columns, key } = await describeTable(select, table);
      const cursor = key.map(toLiteral).join(" || ',' || ");
      const cells = [cursor, ...columns.map(quoteName)].join();
      const scan = selectAfter(cells, table, key, parseCursor(query, key));
      const rows = await select(
        `${scan} LIMIT ${Math.min(limit, MAX_PAGE_ROWS)}`,
      );
      const last = rows.at(-1)?.[0] ?? "";
      const remaining = last === ""
        ? 0
        : await count(selectAfter("1", table, key, last.split(",")));
      return {
        columns,
        actions: [],
        rows: rows.map(([, ...row]: unknown[]) =>
          Object.fromEntries(
            columns.map((column, at) => [column, toJson(row[at])]),
          )
        ),
        remaining,
        isCapped: remaining === MAX_COUNT,
        next: remaining > 0
          ? formatCursor([table, key], Buffer.from(last))
          : undefined,
      };
    },
  };
}

async function describeTable(select: Select, table: string) {
  const name = quoteText(table);
  const columns = (await select(`SELECT name FROM pragma_table_xinfo(${name})`))
    .flat();
  // This finds the primary key of a table WITHOUT ROWID, and nothing for other
  // tables.
  const key = await select<KeyPart>(
    `SELECT format('"%w" COLLATE "%w"', name, coll), desc
      FROM pragma_index_xinfo(${name}) WHERE key`,
  );
  const rowid = ["rowid", "oid"].find((alias) =>
    columns.every((column) => column.toLowerCase() !== alias)
  );
  if (key.length === 0) key.push([rowid ?? "_rowid_", 0]);
  return { columns, key };
}

/** Text is written in hex, because it may contain NUL or invalid UTF-8. */
function toLiteral([column]: KeyPart): string {
  return `iif(typeof(${column}) = 'text', quote(CAST(${column} AS BLOB)) || '||''''', quote(${column}))`;
}

function parseCursor(query: PageQuery, key: KeyPart[]): string[] | undefined {
  const refuse = (why: Words) =>
    badRequest(phrase`Cannot read ${query.table}: ${why}`);
  if (query.key !== undefined || query.index !== undefined || query.prefix) {
    throw refuse(phrase`to filter an SQL table, use ${suggest("sql")}`);
  }
  if (!query.after) return undefined;
  const parts = readCursor([query.table, key], query).toString().split(",");
  const isValid = parts.every((part) => LITERAL.test(part));
  if (isValid && parts.length === key.length) return parts;
  throw refuse(
    "`after` must be the `next` cursor of an earlier page of the same query",
  );
}

/** Seeks once per key part, because `(a, b) > (1, 2)` cannot mix ASC and DESC. */
function selectAfter(
  cells: string,
  table: string,
  key: KeyPart[],
  after: string[] | undefined,
): string {
  const from = `SELECT ${cells} FROM ${quoteName(table)}`;
  const order = key.map(([column, isDescending]) =>
    isDescending ? `${column} DESC` : column
  );
  if (after === undefined) return `${from} ORDER BY ${order}`;
  return key.map(([part, isDescending], depth) => {
    const where = key.slice(0, depth).map(([column], at) =>
      `${column} = ${after[at]}`
    )
      .concat(`${part} ${isDescending ? "<" : ">"} ${after[depth]}`).join(
        " AND ",
      );
    const sorted = `ORDER BY ${order.slice(depth)} LIMIT ${MAX_COUNT}`;
    return `SELECT * FROM (${from} WHERE ${where} ${sorted})`;
  }).reverse().join(" UNION ALL ");
}
