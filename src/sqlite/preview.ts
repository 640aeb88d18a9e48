/**
 * Limits the rows that an operator's SQL reads and returns.
 *
 * @module
 */
import type { StatementSync } from "node:sqlite";
import type { SqlValue } from "./types.ts";

const MAX_ROWS = 1_000;
const MAX_BYTES = 1 << 20;

export class Preview {
  isTruncated = false;
  #rowCount = 0;
  #bytes = 0;

  /** Counts a row. Returns false if the earlier ones have reached a limit. */
  add(row: readonly SqlValue[]): boolean {
    this.isTruncated = this.#rowCount++ >= MAX_ROWS || this.#bytes >= MAX_BYTES;
    for (const cell of row) {
      const hasLength = typeof cell === "string" || ArrayBuffer.isView(cell);
      this.#bytes += 8 + (hasLength ? cell.length : 0);
    }
    return !this.isTruncated;
  }
}

/** Reads one row past the limit, so that the caller can detect truncation. */
export function readPreview(query: StatementSync): unknown[] {
  const preview = new Preview();
  const rows: unknown[] = [];
  for (const row of query.iterate()) {
    rows.push(row);
    if (!preview.add(row as unknown as SqlValue[])) return rows;
  }
  // On Deno 2.9, an error silently ends the iterator. Only `all` reports it.
  return "Deno" in globalThis ? query.all() : rows;
}
