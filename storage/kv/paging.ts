/**
 * Lists rows of an engine page by page. A page holds about a megabyte,
 * regardless of row size. No cursor stays open while the caller processes a
 * row.
 *
 * @module
 */
import { joinBytes } from "../../src/util/bytes.ts";
import type { KvRow, RowRange } from "./ordered_kv.ts";

const PAGE_BYTES = 1 << 20;
const MAX_PAGE_ROWS = 512;
const FIRST_PAGE_ROWS = 4;
const ZERO = new Uint8Array(1);

/** A page of a range. */
export interface RowPage extends RowRange {
  /**
   * Maximum number of rows. In a reverse listing, these are the last rows of
   * the range.
   */
  readonly limit: number;
  readonly reverse: boolean;
}

/** Yields the rows of a range, page by page. */
export async function* pageRows(
  range: RowRange,
  read: (page: RowPage) => readonly KvRow[] | Promise<readonly KvRow[]>,
): AsyncGenerator<KvRow> {
  const { reverse = false } = range;
  let { start, end } = range;
  let left = range.limit ?? Infinity;
  let size = FIRST_PAGE_ROWS;
  while (left > 0) {
    const limit = Math.min(left, size);
    const rows = await read({ start, end, limit, reverse });
    let bytes = 1;
    for (const row of rows) {
      bytes += row[0].length + row[1].length;
      yield row;
    }
    const last = rows.at(-1);
    if (last === undefined || rows.length < limit) return;
    left -= rows.length;
    if (reverse) end = last[0];
    // The smallest key after the last row.
    else start = joinBytes([last[0], ZERO]);
    const fitting = Math.floor(PAGE_BYTES * rows.length / bytes);
    size = Math.max(1, Math.min(MAX_PAGE_ROWS, 8 * size, fitting));
  }
}
