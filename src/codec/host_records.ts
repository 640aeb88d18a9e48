/**
 * The records that a host stores about itself: tombstones of destroyed members,
 * results of state comparisons, lease durations, the release that last ran, and
 * the set of its storages.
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

/**
 * Creates the entry of {@linkcode TOMBSTONE_GROUP} that records a destroyed
 * member: the CBOR array `[group, id]`.
 */
export function tombstoneEntry(
  index: LogIndex,
  { group, id }: { readonly group: GroupId; readonly id: MemberId },
): Entry {
  return { type: "command", term: 1, index, data: encodeCbor([group, id]) };
}

/** Whether a member's state has been found to diverge from its peers'. */
export interface Divergence {
  /** On startup, state comparisons up to this log index are ignored. */
  readonly index: LogIndex;
  /** Why the member must not serve, or `null` if it may. */
  readonly message: string | null;
}

/**
 * Creates the entry of {@linkcode TOMBSTONE_GROUP} that records a divergence:
 * the CBOR array `[group, index, message]`.
 */
export function divergenceEntry(
  index: LogIndex,
  group: GroupId,
  divergence: Divergence,
): Entry {
  const data = encodeCbor([group, divergence.index, divergence.message]);
  return { type: "command", term: 1, index, data };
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

/**
 * Creates the entry of {@linkcode TOMBSTONE_GROUP} that records a set of
 * storages: the CBOR array `[own, all]`.
 */
export function storageSetEntry(index: LogIndex, set: StorageSet): Entry {
  const data = encodeCbor([set.own, set.all]);
  return { type: "command", term: 1, index, data };
}

/** The longest lease that a member may have granted. */
interface LeaseRecord {
  readonly group: GroupId;
  readonly leaseMs: number;
}

/** Creates the entry with the CBOR array `["lease", group, leaseMs]`. */
export function leaseEntry(index: LogIndex, lease: LeaseRecord): Entry {
  const data = encodeCbor(["lease", lease.group, lease.leaseMs]);
  return { type: "command", term: 1, index, data };
}

/** Creates the entry with the CBOR array `["release", release]`. */
export function releaseEntry(index: LogIndex, release: number): Entry {
  const data = encodeCbor(["release", release]);
  return { type: "command", term: 1, index, data };
}

/** The content of an entry of {@linkcode TOMBSTONE_GROUP}. */
export type HostRecord =
  | { readonly group: GroupId; readonly id: MemberId }
  | { readonly group: GroupId; readonly divergence: Divergence }
  | LeaseRecord
  | { readonly release: number }
  | StorageSet;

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
