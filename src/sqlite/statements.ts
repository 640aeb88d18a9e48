/**
 * Checks SQL text and values before SQLite gets them. `node:sqlite` would
 * silently ignore a second statement, bind NULL for a missing value, and store
 * 1 as `1.0`.
 *
 * @module
 */
import { splitSql } from "../codec/sql_text.ts";
import { MAX_VALUES } from "../codec/value_size.ts";
import { RaftError } from "../contracts/errors.ts";
import { copyBytes } from "../util/bytes.ts";
import { isObject } from "../util/is_object.ts";
import { describeFound } from "../util/describe_value.ts";
import { isInstance } from "../util/realm.ts";
import type { SqlValue, SqlValues } from "./types.ts";

/** Which rows the caller needs. */
export type Extent = "all" | "first" | "preview" | "none";

/** One statement with all its values. Integers are bigints. */
export type Statement = readonly [
  sql: string,
  positional: readonly SqlValue[],
  named: Readonly<Record<string, SqlValue>>,
  extent?: Extent,
];

const ACTION = "Cannot run the statement";

/** @throws {TypeError | RangeError} Unless `sql` is one statement that fits `values`. */
export function parseStatement(sql: string, values: SqlValues = []): Statement {
  const [first, ...others] = split(sql);
  if (first !== undefined && others.length === 0) return bind(...first, values);
  throw new TypeError(
    first === undefined
      ? `${ACTION}: the SQL is empty`
      : `${ACTION}: the SQL has several statements. Use batch() or exec()`,
  );
}

/** Returns the statements of a script, which has no parameters. */
export function parseScript(sql: string): Statement[] {
  return Array.from(split(sql), (statement) => bind(...statement, []));
}

/** Returns true if the statement only reads, and false when in doubt. */
export function isQuery(sql: string): boolean {
  return /^\s*select\b/i.test(sql) ||
    /^\s*with\b/i.test(sql) && !/\b(?:into|update|delete)\b/i.test(sql);
}

/**
 * Strips a script's comments and normalizes its whitespace. In quoted text, it
 * normalizes only line endings, which depend on the Git checkout.
 */
export function normalize(sql: string): string {
  return Array.from(split(sql), ([, tokens]) => tokens.join(" ")).join("; ")
    .replaceAll("\r\n", "\n");
}

export function split(sql: string): Generator<[string, string[]]> {
  if (typeof sql !== "string") {
    throw new TypeError(
      `${ACTION}: the SQL is ${describeFound(sql)}, expected a string`,
    );
  }
  checkText(sql, "the SQL");
  return splitSql(sql);
}

export function bind(
  sql: string,
  tokens: string[],
  values: SqlValues,
): Statement {
  if (!isObject(values) || ArrayBuffer.isView(values)) {
    throw new TypeError(
      `${ACTION}: the values are ${
        describeFound(values)
      }, expected an array or an object`,
    );
  }
  const named: Record<string, SqlValue> = {};
  const list: readonly unknown[] = Array.isArray(values) ? values : [];
  if (list.length > MAX_VALUES) {
    throw new RaftError(
      "tooLarge",
      `${ACTION}: it has ${list.length} values. Split it into smaller statements`,
      { outcome: "notAppended" },
    );
  }
  let count = 0;
  for (const token of tokens) {
    if (token[0] === "?") {
      count = Math.max(count, Number(token.slice(1)) || count + 1);
    } else if (/^[:@$]./.test(token)) {
      if (Array.isArray(values)) {
        throw new TypeError(
          `${ACTION}: ${token} is a named parameter. Pass the values as an object, or use ?`,
        );
      }
      const name = token in values ? token : token.slice(1);
      named[token] = toSqlValue(Reflect.get(values, name), token);
    }
  }
  if (count !== list.length) {
    throw new TypeError(
      `${ACTION}: found ${list.length} values, expected an array of ${count}`,
    );
  }
  return [
    sql,
    Array.from(list, (value, at) => toSqlValue(value, `?${at + 1}`)),
    named,
  ];
}

function toSqlValue(value: unknown, name: string): SqlValue {
  if (value === null) return null;
  if (isInstance(value, Uint8Array)) return copyBytes(value);
  if (typeof value === "string") return checkText(value, name);
  if (typeof value === "boolean") return BigInt(value);
  if (typeof value === "number" && !Number.isNaN(value)) {
    return Number.isSafeInteger(value) ? BigInt(value) : value;
  }
  if (typeof value === "bigint") {
    if (BigInt.asIntN(64, value) === value) return value;
    throw new RangeError(`${ACTION}: ${name} does not fit in 64 bits`);
  }
  throw new TypeError(
    isInstance(value, Date)
      ? `${ACTION}: ${name} is a Date. Pass its toISOString() or getTime()`
      : `${ACTION}: ${name} is ${
        describeFound(value)
      }, expected null, a number, bigint, boolean, string or Uint8Array`,
  );
}

/** Rejects text that UTF-8 cannot hold, or that SQL's own functions would cut. */
function checkText(text: string, name: string): string {
  if (!text.includes("\0") && text.isWellFormed()) return text;
  throw new RangeError(
    `${ACTION}: ${name} contains a NUL character or a lone surrogate. Store such data as a Uint8Array`,
  );
}
