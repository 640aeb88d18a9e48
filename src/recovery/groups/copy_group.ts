/**
 * Copies a group into another storage.
 *
 * @module
 */
import {
  type HostRecord,
  hostRecordEntry,
  parseHostRecord,
  TOMBSTONE_GROUP,
} from "../../codec/host_records.ts";
import { refuseLongRollback } from "../../codec/minor_release.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { Storage, StoredGroup } from "../../contracts/storage.ts";
import { allMembers } from "../../core/tracker.ts";
import {
  type ConfState,
  EMPTY_CONF,
  type Entry,
  entryBytes,
  type GroupId,
  type HardState,
  type MemberId,
} from "../../core/types.ts";
import { createGroup, installSnapshot } from "../../rsm/restore_group.ts";
import { BATCH_BYTES, type Source, streamEntries } from "./source.ts";

/** Reports progress in bytes read or written. */
export type ProgressListener = (doneBytes: number) => void;

/** A group and the storage that contains it. */
export interface GroupSource {
  readonly storage: Pick<Storage, "read" | "snapshotReader">;
  readonly stored: StoredGroup;
}

/** The destination of the copy. */
export interface GroupTarget {
  readonly storage: Pick<Storage, "write" | "snapshotWriter">;
  /** Id of the copy. @default {the id of the source} */
  readonly group?: GroupId | undefined;
  /** Id of the member that will own the data. */
  readonly id: MemberId;
  readonly hardState: HardState;
  /** Entries to append after the copied ones. */
  readonly more: readonly Entry[];
}

/**
 * Durably copies the snapshot, the entries and the configuration.
 *
 * @throws {RaftError} If reading or writing fails.
 */
export async function copyGroup(
  source: GroupSource,
  target: GroupTarget,
  progress?: ProgressListener,
): Promise<void> {
  const { stored } = source;
  const { snapshot } = stored;
  const { storage, group = stored.group, id, hardState, more } = target;
  const conf = snapshot.index === 0 ? snapshot.conf : EMPTY_CONF;
  await createGroup(storage, { group, id, conf });
  if (snapshot.index > 0) {
    const reader = await source.storage.snapshotReader(stored.group);
    if (reader === undefined || reader.meta.index !== snapshot.index) {
      throw new RaftError(
        "corrupt",
        `Cannot copy group ${stored.group}: its snapshot at index ${snapshot.index} is missing`,
      );
    }
    const copy = { group, meta: snapshot, chunks: reader.chunks() };
    await installSnapshot(storage, copy, progress);
    reader.release?.();
  }
  let batch: Entry[] = [];
  let bytes = 0;
  let done = 0;
  const flush = async () => {
    if (batch.length > 0) await storage.write([{ group, entries: batch }]);
    batch = [];
    done += bytes;
    bytes = 0;
    progress?.(done);
  };
  // Skip the entries before the snapshot, which are kept only for slow
  // followers.
  const from = Math.max(stored.firstIndex, snapshot.index + 1);
  for await (const entry of streamEntries(source.storage, stored, { from })) {
    batch.push(entry);
    bytes += entryBytes(entry);
    if (bytes >= BATCH_BYTES) await flush();
  }
  batch.push(...more);
  await flush();
  // Omit a configuration whose entry was lost in a repair.
  const isLost = (stored.conf?.index ?? 0) > stored.lastIndex;
  const applied = isLost ? undefined : stored.conf;
  await storage.write([{ group, hardState, entries: [], conf: applied }]);
}

/** Appends to the host's own log, which the same write creates if necessary. */
export async function appendHostRecord(
  storage: Pick<Storage, "readGroup" | "write">,
  record: HostRecord,
): Promise<void> {
  const group = TOMBSTONE_GROUP;
  const stored = await storage.readGroup(group);
  const snapshot = { index: 0, term: 0, conf: EMPTY_CONF };
  const create = stored === undefined ? { id: 1, snapshot } : undefined;
  const entries = [hostRecordEntry((stored?.lastIndex ?? 0) + 1, record)];
  await storage.write([{ group, create, entries }]);
}

/** Returns the records of the host's own log, the oldest first. */
export async function readHostRecords(
  { opened, storage }: Pick<Source, "opened" | "storage">,
): Promise<HostRecord[]> {
  const stored = opened.groups.find(({ group }) => group === TOMBSTONE_GROUP);
  if (stored === undefined) return [];
  const entries = streamEntries(storage, stored);
  const records = await Array.fromAsync(entries, parseHostRecord);
  const last = records.findLast((record) => "release" in record);
  if (last !== undefined) refuseLongRollback(last.release);
  return records;
}

/** Returns the ids of all current and earlier members, ascending. */
export function usedMemberIds(conf: ConfState): MemberId[] {
  const ids = new Set([...allMembers(conf), ...conf.removed]);
  return [...ids].sort((a, b) => a - b);
}
