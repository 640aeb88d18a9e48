/**
 * Reads format 1, the first that Balsa stored. Each function takes a decoded value
 * of any format. It converts a value of format 1, and returns any other as it is,
 * so that the strict schemas still refuse the fields of a later release.
 *
 * @module
 */
import type { GroupId } from "../core/types.ts";
import { isObject } from "../util/is_object.ts";

/**
 * A final backup fenced its group for a move by hand. That is a move of which the
 * catalog has no record, so only an operator can tell whether a copy serves.
 */
export function upgradeFence(fence: unknown): unknown {
  return fence === "final" ? "move" : fence;
}

/** The set of a host's storages had no tag, and began with one of its ids. */
export function upgradeHostRecord(record: unknown): unknown {
  const isSet = Array.isArray(record) && record.length === 2 &&
    Array.isArray(record[1]) && record[1].includes(record[0]);
  return isSet ? ["storages", ...record] : record;
}

/**
 * Drafts and deletions named their deployment, and the receipts of restores named
 * the source of the backup.
 */
export function upgradeCatalogRecord(record: unknown): unknown {
  if (!isObject(record)) return record;
  const { deployment: _deployment, ...change } = record;
  const { source: _source, ...receipt } = record;
  if ("call" in record) return receipt;
  if (record.stage === "accepted") {
    return { ...change, receipt: upgradeCatalogRecord(record.receipt) };
  }
  return record.stage === "restoring" || "isForced" in record ? change : record;
}

/**
 * Returns the catalog's key that marks a group number as issued. Format 1 wrote it
 * together with the group's entry, and recorded no end reasons: a marked group has ended
 * once its entry is gone.
 */
export function issuedKey(group: GroupId): string {
  return `issued/${group}`;
}

/** Returns the end reason of a marked group that has ended. Only a canceled draft has a value. */
export function endReasonOfIssued(mark: Uint8Array): "abandoned" | "deleted" {
  return mark.length > 0 ? "abandoned" : "deleted";
}
