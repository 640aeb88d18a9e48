/**
 * The bodies of the data routes. A page names its own columns, so that clients
 * can show any kind of table.
 *
 * @module
 */
import * as z from "zod";
import { findJsonLoss } from "../../../codec/kinds/json.ts";
import { parseOrNull } from "../../../util/parse_json.ts";
import type { SqlOutput } from "../../../contracts/sql_access.ts";

export interface TableReader {
  list(): Promise<TablesBody["tables"]>;
  page(query: PageQuery): Promise<PageBody>;
}

export const tablesSchema = z.object({
  tables: z.array(
    z.object({
      name: z.string(),
      rowCount: z.int(),
      /** Absent for SQL tables, which only a full scan could measure. */
      bytes: z.int().optional(),
      isCapped: z.boolean().optional(),
      indexes: z.array(z.object({
        name: z.string(),
        /** Properties of the row, and positions in its key. */
        on: z.array(z.union([z.string(), z.int()])),
      })).optional(),
    }),
  ),
  commands: z.array(z.string()),
  queries: z.array(z.string()),
});
export type TablesBody = z.infer<typeof tablesSchema>;

export const pageQuery = z.strictObject({
  table: z.string(),
  index: z.string().optional(),
  key: z.string().optional(),
  prefix: z.string().optional(),
  /** The `next` of the previous page. */
  after: z.base64url().optional(),
  limit: z.coerce.number().int().min(1).optional(),
});
export type PageQuery = z.infer<typeof pageQuery>;

export const pageSchema = z.object({
  /** The properties of the rows to display. */
  columns: z.array(z.string()),
  /** The repairs that apply to these rows. */
  actions: z.array(z.string()),
  rows: z.array(z.record(z.string(), z.unknown())),
  remaining: z.int(),
  /** True if counting has stopped early, so that there may be more rows. */
  isCapped: z.boolean().optional(),
  next: z.string().optional(),
});
export type PageBody = z.infer<typeof pageSchema>;

export const sqlOutputSchema: z.ZodType<SqlOutput> = z.object({
  results: z.array(z.object({
    columns: z.array(z.string()),
    rows: z.array(z.array(z.unknown())),
  })),
  isTruncated: z.boolean(),
  changes: z.int().optional(),
});

/**
 * Parses a key as a person types it: as JSON, or a string without quotes.
 *
 * @param hasStrings Makes a number count as a string without quotes.
 * @throws {RangeError} If the key has a number or a field that would be lost.
 */
export function parseKeyText(text: string, hasStrings = false): unknown {
  const json = parseOrNull(text);
  const isUnquoted = json === null || typeof json === "boolean" ||
    hasStrings && typeof json === "number";
  if (isUnquoted) return text;
  const change = findJsonLoss(text);
  if (change === undefined) return json;
  throw new RangeError(`Cannot use the key: ${change}`);
}

/** Response of `POST /data/call`. */
export const callResultSchema = z.object({
  kind: z.enum(["command", "query"]),
  /** Missing if the handler returned `undefined`. */
  result: z.unknown().optional(),
});
