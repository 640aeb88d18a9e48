/**
 * Writes recovered data into an empty storage, using only the `Storage`
 * interface.
 *
 * A storage cannot be renamed into place. Instead, a host record marks it as
 * incomplete from the first write to the last. A host refuses such a storage, and
 * the next attempt starts over. The record also names the source of the data, so a
 * finished recovery can be repeated without effect.
 *
 * @module
 */
import {
  type RecoveryRecord,
  type SuccessorRecord,
  TOMBSTONE_GROUP,
} from "../../codec/host_records.ts";
import {
  MINOR_RELEASE,
  UNRECORDED_RELEASE,
} from "../../codec/minor_release.ts";
import { isRaftError, reasonOf } from "../../contracts/errors.ts";
import type { Storage } from "../../contracts/storage.ts";
import { appendHostRecord, readHostRecords } from "./copy_group.ts";
import type { Source } from "./source.ts";
import { ToolError } from "../tool_error.ts";

/** An open storage that receives data. */
export type RecoveryTarget = Pick<Source, "opened" | "storage">;

/** Writes the groups of a new cluster. */
export type WriteGroups = (target: RecoveryTarget) => Promise<void>;

/** A restore or a forced cluster that is ready to be written. */
export interface Recovery extends Pick<RecoveryRecord, "source"> {
  readonly writeGroups: WriteGroups;
}

/** The contents of a storage that replaces another. */
export interface NewStorage {
  readonly deployment: string;
  readonly write: (target: RecoveryTarget) => Promise<unknown>;
}

/** Returns the record of the recovery that last wrote to the storage, if any. */
export async function readRecovery(
  target: RecoveryTarget,
): Promise<RecoveryRecord | undefined> {
  const records = await readHostRecords(target);
  return records.findLast((record) => "source" in record);
}

/** Returns the deployments that `forceNewClusterFrom` has created from a storage. */
export async function readSuccessors(
  source: RecoveryTarget,
): Promise<SuccessorRecord[]> {
  return (await readHostRecords(source)).filter((record) =>
    "successor" in record
  );
}

/** Returns true if a recovery from `source` has finished in this storage. */
export async function isRecoveredFrom(
  target: RecoveryTarget,
  source: string,
): Promise<boolean> {
  const recovery = await readRecovery(target);
  return recovery?.isFinished === true && recovery.source === source;
}

/**
 * Runs a recovery, or returns false if it has finished before.
 *
 * @throws {ToolError} If the storage has other data, which then stays unchanged.
 */
export async function recoverOnce(
  target: RecoveryTarget,
  { source, writeGroups }: Recovery,
): Promise<boolean> {
  if (await isRecoveredFrom(target, source)) return false;
  if (await hasData(target)) {
    throw overwriteError(`the storage has data that is not from ${source}`);
  }
  const { opened: { groups, remaining = [] }, storage } = target;
  await appendHostRecord(storage, { source, isFinished: false });
  for (const group of [...groups.map(({ group }) => group), ...remaining]) {
    if (group !== TOMBSTONE_GROUP) await storage.destroyGroup(group);
  }
  await writeGroups(target);
  await recordRelease(storage);
  await appendHostRecord(storage, { source, isFinished: true });
  return true;
}

/** Records that this release has written the data. */
export async function recordRelease(storage: Storage): Promise<void> {
  if (MINOR_RELEASE === UNRECORDED_RELEASE) return;
  await appendHostRecord(storage, { release: MINOR_RELEASE });
}

/**
 * Opens the storage that receives a recovery.
 *
 * @throws {ToolError} If it has the data of another deployment.
 */
export async function openTarget(
  storage: Storage,
  deployment: string,
): Promise<RecoveryTarget> {
  const opened = await storage.open({ deployment }).catch((error) => {
    if (!isRaftError(error, "identityMismatch")) throw error;
    throw overwriteError(reasonOf(error), error.file);
  });
  return { storage, opened };
}

/** Like {@linkcode openTarget}, but closes the storage when `use` ends. */
export async function withTarget<T>(
  storage: Storage,
  deployment: string,
  use: (target: RecoveryTarget) => Promise<T>,
): Promise<T> {
  const target = await openTarget(storage, deployment);
  try {
    return await use(target);
  } finally {
    await storage.close();
  }
}

/** Writes a storage that will replace another, and returns its id. */
export function writeStorage(
  storage: Storage,
  { deployment, write }: NewStorage,
): Promise<string> {
  return withTarget(storage, deployment, async (target) => {
    await write(target);
    return target.opened.storageId;
  });
}

/**
 * Returns true if a member has used the storage, or a recovery has finished. A
 * member that is still in term 0 and has no entries does not count, because it
 * has no data to lose.
 */
async function hasData(target: RecoveryTarget): Promise<boolean> {
  if ((await readRecovery(target))?.isFinished === false) return false;
  const isUsed = target.opened.groups.some((stored) =>
    stored.group !== TOMBSTONE_GROUP &&
    (stored.hardState.term > 0 || stored.lastIndex > 0 || stored.damage)
  );
  // Tombstones keep destroyed members from starting again (H80).
  return isUsed ||
    (await readHostRecords(target)).some((record) => "id" in record);
}

function overwriteError(reason: string, file?: string): ToolError {
  const place = file === undefined ? "" : ` in "${file}"`;
  return new ToolError(
    `Cannot overwrite data${place}: ${reason}. The existing data may include acknowledged writes. To keep it, start its member normally, without restoring or forcing a new cluster. To discard it, move it aside and try again with a deployment name that has never been used`,
  );
}
