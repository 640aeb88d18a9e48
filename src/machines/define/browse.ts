/**
 * Reads a store for operators. It runs no user code, so it also works on a backup
 * and under a refused release. The admin app decodes the rows.
 *
 * @module
 */
import { copyBytes } from "../../util/bytes.ts";
import type { Bounds } from "./keys.ts";
import type { Row } from "./records.ts";
import { FIELDS, type Tables } from "./store.ts";
import { TIMERS } from "./timers.ts";

/** The query behind {@linkcode listTables}. */
export const LIST_TABLES = "$tables";
/** The query behind {@linkcode scanTable}. Its input is a {@linkcode PageRange}. */
export const SCAN_TABLE = "$scan";

/** With these limits, a page takes a few milliseconds to read and decode. */
export const MAX_PAGE_ROWS = 500;
const MAX_PAGE_BYTES = 128 << 10;

export interface TableSize {
  readonly name: string;
  readonly rowCount: number;
}

export interface PageRange extends Bounds {
  readonly table: string;
  readonly limit: number;
}

export interface StoredPage {
  readonly rows: readonly (readonly [sortKey: string, row: Row])[];
  /** How many rows of the range follow. */
  readonly remaining: number;
}

/** @param declared Tables to list even if they are empty. */
export function listTables(
  store: Tables,
  declared: readonly string[] = [],
): TableSize[] {
  const stored = store.names.filter((name) => !name.startsWith("$"));
  return [...new Set([...stored, ...declared].sort()), FIELDS, TIMERS]
    .map((name) => ({ name, rowCount: store.tree(name)?.size ?? 0 }));
}

export function scanTable(
  store: Tables,
  { from, limit, table, to }: PageRange,
): StoredPage {
  const tree = store.tree(table);
  const count = tree && from < to ? tree.rank(to) - tree.rank(from) : 0;
  const rows: [string, Row][] = [];
  let bytes = 0;
  for (const [key, { revision, value }] of tree?.from(from) ?? []) {
    if (rows.length >= Math.min(count, limit, MAX_PAGE_ROWS)) break;
    bytes += key.length + value.length;
    if (bytes > MAX_PAGE_BYTES && rows.length > 0) break;
    rows.push([key, { revision, value: copyBytes(value) }]);
  }
  return { rows, remaining: count - rows.length };
}
