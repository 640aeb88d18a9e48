/**
 * The records that a host stores about itself: tombstones of destroyed members,
 * results of state comparisons, lease durations, the release that last ran, the
 * set of its storages, and the recoveries that wrote or copied its data.
 *
 * @module
 */
import { decodeCbor, encodeCbor } from "./cbor.ts";
import type { Entry, GroupId, LogIndex, MemberId } from "../core/types.ts";

/**
 * The reserved group number under which a host stores its own records. Storage
 * backends treat it like any other group.
 */
export const TOMBSTONE_GROUP: GroupId = Number.MAX_SAFE_INTEGER;

/** Whether a member's state has been found to diverge from its peers'. */
export interface Divergence {
  /** On startup, state comparisons up to this log index are ignored. */
  readonly index: LogIndex;
  /** Why the member must not serve, or `null` if it may. */
  readonly message: string | null;
}

/** The storages of a host with several workers. */
export interface StorageSet {
  /**
   * The storage id that this storage had when it joined the set. It stays the
   * same even if a repair assigns a new storage id.
   */
  readonly own: string;
  /** Ids of all storages, by the number of their worker. */
  readonly all: readonly string[];
}

/** Written before the first write of a recovery, and again after the last. */
export interface RecoveryRecord {
  /** Identifies the copied data: `backup DIGEST [in "PATH"]` or `storage ID`. */
  readonly source: string;
  readonly isFinished: boolean;
}

/** Marks a storage as retired, because a new cluster was forced from its data. */
export interface SuccessorRecord {
  /** Name of the new deployment. */
  readonly successor: string;
  /** Id of the storage that got the copy. */
  readonly storageId: string;
}

/** The content of an entry of {@linkcode TOMBSTONE_GROUP}. */
export type HostRecord =
  // The tombstone of a destroyed member.
  | { readonly group: GroupId; readonly id: MemberId }
  | { readonly group: GroupId; readonly divergence: Divergence }
  // The longest lease that a member may have granted.
  | { readonly group: GroupId; readonly leaseMs: number }
  | { readonly release: number }
  | RecoveryRecord
  | SuccessorRecord
  | StorageSet;

/** Encodes a record as an entry of {@linkcode TOMBSTONE_GROUP}. */
export function hostRecordEntry(index: LogIndex, record: HostRecord): Entry {
  return { type: "command", term: 1, index, data: encodeCbor(toArray(record)) };
}

function toArray(record: HostRecord): unknown[] {
  if ("own" in record) return [record.own, record.all];
  if ("release" in record) return ["release", record.release];
  if ("source" in record) return ["recovery", record.source, record.isFinished];
  if ("successor" in record) {
    return ["successor", record.successor, record.storageId];
  }
  if ("leaseMs" in record) return ["lease", record.group, record.leaseMs];
  if ("id" in record) return [record.group, record.id];
  return [record.group, record.divergence.index, record.divergence.message];
}

/**
 * Decodes an entry of {@linkcode TOMBSTONE_GROUP}. Returns `undefined` if it is
 * malformed.
 */
export function parseHostRecord(entry: Entry): HostRecord | undefined {
  let value: unknown;
  try {
    value = entry.type === "command" ? decodeCbor(entry.data) : undefined;
  } catch {
    return undefined;
  }
  if (!Array.isArray(value)) return undefined;
  const [tag, first, second] = value;
  if (tag === "release" && Number.isSafeInteger(first)) {
    return { release: first };
  }
  if (typeof first === "string") {
    if (tag === "recovery" && typeof second === "boolean") {
      return { source: first, isFinished: second };
    }
    if (tag === "successor" && typeof second === "string") {
      return { successor: first, storageId: second };
    }
  }
  if (tag === "lease" && [first, second].every(Number.isSafeInteger)) {
    return { group: first, leaseMs: second };
  }
  const [own, all] = value;
  if (Array.isArray(all)) {
    const isValid = [own, ...all].every((id) => typeof id === "string");
    return isValid ? { own, all } : undefined;
  }
  const [group, number, message] = value;
  if (![group, number].every(Number.isSafeInteger)) return undefined;
  if (value.length === 2) return { group, id: number };
  if (message !== null && typeof message !== "string") return undefined;
  return { group, divergence: { index: number, message } };
}

/** Explains why a storage whose recovery is not finished cannot be used. */
export function describeInterruption({ source }: RecoveryRecord): string {
  return `a recovery was interrupted, so the storage has only a part of the data from ${source}. To finish it, repeat the same command, or restart with the same options`;
}
