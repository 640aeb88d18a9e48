/**
 * The records that a host stores about itself: tombstones of destroyed members,
 * results of state comparisons, lease durations, the release that last ran, the
 * set of its storages, and the recoveries that wrote or copied its data.
 *
 * @module
 */
import * as z from "zod/mini";
import { decodeCbor, encodeCbor, entryPayload } from "./cbor.ts";
import { upgradeHostRecord } from "./format_1.ts";
import { newerFormat } from "./minor_release.ts";
import { parseWith } from "./parse.ts";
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
  /**
   * True if the log conflicts with a leader's at `index`. Stored as a negative
   * index, which no `recovery.recheck` of any release can override.
   */
  readonly isLogConflict?: true;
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
  if ("own" in record) return ["storages", record.own, record.all];
  if ("release" in record) return ["release", record.release];
  if ("source" in record) return ["recovery", record.source, record.isFinished];
  if ("successor" in record) {
    return ["successor", record.successor, record.storageId];
  }
  if ("leaseMs" in record) return ["lease", record.group, record.leaseMs];
  if ("id" in record) return [record.group, record.id];
  const { index, isLogConflict, message } = record.divergence;
  return [record.group, isLogConflict ? -index : index, message];
}

const int = z.int();
const text = z.string();

/** The inverse of `toArray`. */
const RECORD: z.ZodMiniType<HostRecord> = z.union([
  form([z.literal("release"), int], ([, release]) => ({ release })),
  form(
    [z.literal("recovery"), text, z.boolean()],
    ([, source, isFinished]) => ({ source, isFinished }),
  ),
  form(
    [z.literal("successor"), text, text],
    ([, successor, storageId]) => ({ successor, storageId }),
  ),
  form(
    [z.literal("lease"), int, int],
    ([, group, leaseMs]) => ({ group, leaseMs }),
  ),
  form(
    [z.literal("storages"), text, z.array(text)],
    ([, own, all]) => ({ own, all }),
  ),
  form([int, int], ([group, id]) => ({ group, id })),
  form(
    [int, int, z.nullable(text)],
    ([group, index, message]) => ({
      group,
      divergence: index < 0
        ? { index: -index, message, isLogConflict: true }
        : { index, message },
    }),
  ),
]);

function form<const T extends [z.ZodMiniType, ...z.ZodMiniType[]]>(
  items: T,
  toRecord: (values: z.output<z.ZodMiniTuple<T, null>>) => HostRecord,
): z.ZodMiniType<HostRecord> {
  return z.pipe(z.tuple(items), z.transform(toRecord));
}

/**
 * Decodes an entry of {@linkcode TOMBSTONE_GROUP}.
 *
 * @throws {RaftError} `unsupportedFormat` for an unknown record. The storage has
 * verified its checksum, so it is not damaged.
 */
export function parseHostRecord(entry: Entry): HostRecord {
  try {
    return parseWith(
      RECORD,
      upgradeHostRecord(decodeCbor(entryPayload(entry))),
    );
  } catch {
    throw newerFormat(
      "Cannot read the host's metadata",
      `entry ${entry.index}`,
    );
  }
}

/** Explains why a storage whose recovery is not finished cannot be used. */
export function describeInterruption({ source }: RecoveryRecord): string {
  return `a recovery was interrupted, so the storage has only a part of the data from ${source}. To finish it, repeat the same command, or restart with the same options`;
}
