/**
 * How rows are stored in a `RecordTree`, whose `revision` holds the row's
 * version.
 *
 * @module
 */
import type { RecordTree, Written } from "../../tree/record_tree.ts";
import type { TableKey } from "./keys.ts";

/** A stored or staged record. */
export interface StoreRow {
  /** The version of the release that wrote it. */
  readonly revision: number;
  readonly value: Uint8Array;
}

/**
 * A key, the CBOR of its row, which the store never overwrites, and the number of
 * values in the row.
 */
export type EncodedEntry = [key: TableKey, row: Uint8Array, values: number];

/** The table and the sort key of a row. */
export type RowId = { readonly table: string; readonly key: string };

export function putRecord(
  tree: RecordTree,
  key: string,
  version: number,
  value: Uint8Array,
): Written {
  // These values let the record omit its revision metadata.
  const data = { revision: version, created: version, version: 1, lease: 0 };
  return tree.put(key, value, () => data);
}
