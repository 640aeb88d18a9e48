/**
 * Reads text with NUL characters on a runtime that would cut it at the first
 * one, as Deno 2.9 does. SQL can produce such text, for example from JSON.
 *
 * The arguments of a function arrive whole. So each result column passes through
 * a function that escapes such text, and {@linkcode unescapeText} restores it.
 *
 * @module
 */
import type { DatabaseSync, StatementColumnMetadata } from "node:sqlite";
import { findTokens, quoteName } from "../codec/sql_text.ts";
import type { SqlValue } from "./types.ts";

const ESCAPE = "balsa_escape";
/** Starts an escaped value. It is random, so that no stored text has it. */
const PREFIX = crypto.randomUUID();
/** The first word of a query, or of a statement that may have RETURNING. */
const READS_VALUES = /^(?:select|values|with|insert|replace|update|delete)$/i;

/** A token outside all parentheses, or a closing parenthesis of that level. */
interface Token {
  text: string;
  readonly at: number;
}

/** Returns false if the runtime cuts text, and then defines the function. */
export function readsWholeText(database: DatabaseSync): boolean {
  if (database.prepare("SELECT char(0) AS t").get()?.["t"] === "\0") {
    return true;
  }
  const options = { directOnly: true, useBigIntArguments: true };
  database.function(
    ESCAPE,
    options,
    (value) =>
      typeof value === "string" && value.includes("\0")
        ? PREFIX + JSON.stringify(value)
        : value,
  );
  return false;
}

/** Restores a value that a rewritten statement has returned. */
export function unescapeText(value: SqlValue): SqlValue {
  const isEscaped = typeof value === "string" && value.startsWith(PREFIX);
  return isEscaped ? JSON.parse(value.slice(PREFIX.length)) : value;
}

/**
 * Rewrites a valid statement so that it escapes its results. The new statement
 * has the same parameters and effects, but other column names.
 *
 * @param selectCount The SELECTs that it runs, including those in views. With
 * several, a column that seems to be stored may be the result of a subquery.
 * @returns `undefined` for a statement that has columns but returns no stored
 * values, such as PRAGMA, EXPLAIN and some forms of ALTER TABLE.
 */
export function escapeResults(
  sql: string,
  columns: readonly StatementColumnMetadata[],
  selectCount: number,
): string | undefined {
  const tokens = findOuterTokens(sql);
  const find = (word: RegExp) =>
    tokens.findIndex(({ text }) => word.test(text));
  if (find(READS_VALUES) !== 0) return undefined;
  const returning = find(/^returning$/i);
  if (returning >= 0) {
    const names = columns.map(({ name }) => name);
    const items = escapeItems(sql, tokens.slice(returning + 1), names);
    return `${sql.slice(0, tokens[returning]?.at)}RETURNING ${items.join()}`;
  }
  const last = tokens.at(-1) ?? { text: "", at: 0 };
  let query = sql.slice(0, last.at + last.text.length);
  if (find(/^(?:union|except|intersect)$/i) >= 0) {
    // A subquery would convert all values to the affinity of one of the SELECTs.
    const start = tokens[find(/^(?:select|values)$/i)]?.at;
    const blobs = columns.map(() => "CAST(NULL AS BLOB)");
    const first = `SELECT ${blobs.join()} WHERE 0 UNION ALL `;
    query = query.slice(0, start) + first + query.slice(start);
  }
  const names = columns.map((_, at) => `c${at}`);
  // SQLite may inline a column at each use, so only a stored one is used more
  // than once. That saves most calls of the function, which are slow.
  const values = names.map((name, at) =>
    selectCount === 1 && columns[at]?.column
      ? `CASE WHEN typeof(${name}) = 'text' AND instr(${name}, char(0)) THEN ${ESCAPE}(${name}) ELSE ${name} END`
      : `${ESCAPE}(${name})`
  );
  return `WITH "${PREFIX}" (${names.join()}) AS NOT MATERIALIZED (${query})
    SELECT ${values.join()} FROM "${PREFIX}"`;
}

/** Rewrites the list after RETURNING, which cannot be a subquery. */
function escapeItems(
  sql: string,
  tokens: readonly Token[],
  columns: readonly string[],
): string[] {
  const items: Token[][] = [[]];
  for (const token of tokens) {
    if (token.text === ",") items.push([]);
    else items.at(-1)?.push(token);
  }
  const stars = items.filter(([first]) => first?.text === "*").length;
  const starWidth = (columns.length - items.length) / stars + 1;
  const values: string[] = [];
  for (const item of items) {
    const at = values.length;
    if (item[0]?.text === "*") {
      values.push(...columns.slice(at, at + starWidth).map(quoteName));
      continue;
    }
    const last = withoutAlias(item, columns[at]).at(-1) ?? { text: "", at: 0 };
    values.push(sql.slice(item[0]?.at, last.at + last.text.length));
  }
  return values.map((value) => `${ESCAPE}(${value})`);
}

/** Removes the last token if it names the column, and is not the column itself. */
function withoutAlias(item: Token[], name: string | undefined): Token[] {
  const [table, before, last = ""] = [-3, -2, -1].map((at) =>
    item.at(at)?.text
  );
  const isQualified = before === "." && !/^\d/.test(table ?? "");
  if (before === undefined || isQualified || unquote(last) !== name) {
    return item;
  }
  return item.slice(0, /^as$/i.test(before) ? -2 : -1);
}

function unquote(text: string): string {
  const [quote = ""] = /^["'`[]/.exec(text) ?? [];
  if (quote === "") return text;
  const inner = text.slice(1, -1);
  return quote === "[" ? inner : inner.replaceAll(quote + quote, quote);
}

function findOuterTokens(sql: string): Token[] {
  const tokens: Token[] = [];
  let depth = 0;
  for (const [text, at] of findTokens(sql)) {
    if (text === ")") depth--;
    const last = tokens.at(-1);
    // A doubled quote splits a name or a string into adjacent tokens.
    const continues = last !== undefined && /^["'`]/.test(text) &&
      last.text[0] === text[0] && last.at + last.text.length === at;
    if (continues) last.text += text;
    else if (depth === 0) tokens.push({ text, at });
    if (text === "(") depth++;
  }
  return tokens;
}
