/**
 * The writes of an effect, and their format in the log.
 *
 * @module
 */
import { isInstance } from "../../../util/realm.ts";
import type { RowId, StoreRow } from "./records.ts";

/** A write to a single row. */
export type RowWrite =
  | { readonly type: "put" } & RowId & StoreRow
  | { readonly type: "delete" } & RowId;

export interface RangeDelete {
  readonly type: "deleteRange";
  readonly table: string;
  readonly from: string;
  readonly to: string;
}

/** In an effect, renames precede all puts and deletes. */
export type Write =
  | RowWrite
  | RangeDelete
  | { readonly type: "rename"; readonly table: string; readonly to: string };

export function put(
  table: string,
  key: string,
  revision: number,
  value: Uint8Array,
): Write {
  return { type: "put", table, key, revision, value };
}

export function encodeWrite(write: Write): unknown[] {
  switch (write.type) {
    case "put":
      return [write.table, write.key, write.revision, write.value];
    case "delete":
      return [write.table, write.key];
    case "deleteRange":
      return [write.table, write.from, write.to];
    case "rename":
      return [write.table, write.to, true];
  }
}

/** Returns `undefined` for anything that {@linkcode encodeWrite} cannot return. */
export function decodeWrite(encoded: unknown): Write | undefined {
  if (!Array.isArray(encoded)) return;
  const [table, key, third, value] = encoded;
  if (typeof table !== "string" || typeof key !== "string") return;
  if (encoded.length === 2) return { type: "delete", table, key };
  if (encoded.length === 3 && typeof third === "string") {
    return { type: "deleteRange", table, from: key, to: third };
  }
  if (encoded.length === 3 && third === true) {
    return { type: "rename", table, to: key };
  }
  const isPut = encoded.length === 4 && typeof third === "number" &&
    isInstance(value, Uint8Array);
  return isPut ? put(table, key, third, value) : undefined;
}
