/**
 * The bodies of the data routes. A page names its own columns, so that clients
 * can show any kind of table.
 *
 * @module
 */
import * as z from "zod";
import type { SqlOutput } from "../../contracts/sql_access.ts";

export interface TableReader {
  list(): Promise<TablesBody["tables"]>;
  page(query: PageQuery): Promise<PageBody>;
}

export interface TablesBody {
  tables: { name: string; rowCount: number; isCapped?: boolean | undefined }[];
  commands: string[];
  queries: string[];
}

export const tablesSchema: z.ZodType<TablesBody> = z.object({
  tables: z.array(
    z.object({
      name: z.string(),
      rowCount: z.int(),
      isCapped: z.boolean().optional(),
    }),
  ),
  commands: z.array(z.string()),
  queries: z.array(z.string()),
});

export interface PageQuery {
  readonly table: string;
  readonly key?: string | undefined;
  readonly prefix?: string | undefined;
  /** The `next` of the previous page. */
  readonly after?: string | undefined;
  readonly limit?: number | undefined;
}

export interface PageBody {
  /** The properties of the rows to display. */
  columns: string[];
  /** The repairs that apply to these rows. */
  actions: string[];
  rows: Record<string, unknown>[];
  remaining: number;
  /** True if counting has stopped early, so that there may be more rows. */
  isCapped?: boolean | undefined;
  next?: string | undefined;
}

export const pageSchema: z.ZodType<PageBody> = z.object({
  columns: z.array(z.string()),
  actions: z.array(z.string()),
  rows: z.array(z.record(z.string(), z.unknown())),
  remaining: z.int(),
  isCapped: z.boolean().optional(),
  next: z.string().optional(),
});

export const sqlOutputSchema: z.ZodType<SqlOutput> = z.object({
  results: z.array(z.object({
    columns: z.array(z.string()),
    rows: z.array(z.array(z.unknown())),
  })),
  isTruncated: z.boolean(),
  changes: z.int().optional(),
});

/** Parses a key as a person types it: as JSON, or a string without quotes. */
export function parseKeyText(text: string): unknown {
  try {
    const json = JSON.parse(text);
    return json === null || typeof json === "boolean" ? text : json;
  } catch {
    return text;
  }
}
