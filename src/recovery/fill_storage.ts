/**
 * Writes recovered data into an empty storage, through its contract alone.
 *
 * A storage cannot be renamed into place. Instead, a host record marks it as
 * incomplete from the first write to the last. A host refuses such a storage, and
 * the next attempt starts over.
 *
 * @module
 */
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import { FIRST_RELEASE, MINOR_RELEASE } from "../codec/minor_release.ts";
import { isRaftError } from "../contracts/errors.ts";
import type { Storage } from "../contracts/storage.ts";
import { appendHostRecord, readHostRecords } from "./copy_group.ts";
import type { Source } from "./source.ts";
import { ToolError } from "./tool_error.ts";

/** Writes the groups of a new cluster. */
export type Fill = (storage: Storage, storageId: string) => Promise<void>;

type OpenStorage = Pick<Source, "opened" | "storage">;

/** Returns true if an interrupted recovery has left a part of its data. */
export async function isIncomplete(open: OpenStorage): Promise<boolean> {
  const records = await readHostRecords(open);
  const last = records.findLast((record) => "isRecovering" in record);
  return last?.isRecovering === true;
}

/**
 * Returns true if a member has used the storage, or a recovery has finished. A
 * member that has never heard from another one has nothing to lose.
 */
export async function hasData(open: OpenStorage): Promise<boolean> {
  if (await isIncomplete(open)) return false;
  const isUsed = open.opened.groups.some((stored) =>
    stored.group !== TOMBSTONE_GROUP &&
    (stored.hardState.term > 0 || stored.lastIndex > 0 || stored.damage)
  );
  // Tombstones keep destroyed members from starting again (H80).
  return isUsed ||
    (await readHostRecords(open)).some((record) => "id" in record);
}

/** Runs `fill` on a storage for which {@linkcode hasData} is false. */
export async function fillStorage(
  { opened, storage }: OpenStorage,
  fill: Fill,
): Promise<void> {
  await appendHostRecord(storage, { isRecovering: true });
  const { groups, remaining = [] } = opened;
  for (const group of [...groups.map(({ group }) => group), ...remaining]) {
    if (group !== TOMBSTONE_GROUP) await storage.destroyGroup(group);
  }
  await fill(storage, opened.storageId);
  if (MINOR_RELEASE !== FIRST_RELEASE) {
    await appendHostRecord(storage, { release: MINOR_RELEASE });
  }
  await appendHostRecord(storage, { isRecovering: false });
}

/**
 * Opens a storage, fills it and closes it. Returns its storage id.
 *
 * @throws {ToolError} If it has data, which then stays unchanged.
 */
export async function createStorage(
  storage: Storage,
  deployment: string,
  fill: Fill,
): Promise<string> {
  const refuse = (why: string) =>
    new ToolError(
      `Cannot overwrite data: move it aside, or choose an empty storage (${why})`,
    );
  const opened = await storage.open({ deployment }).catch((error) => {
    throw isRaftError(error, "identityMismatch")
      ? refuse(error.message)
      : error;
  });
  const open = { storage, opened };
  try {
    if (await hasData(open)) throw refuse(`it belongs to "${deployment}"`);
    await fillStorage(open, fill);
    return opened.storageId;
  } finally {
    await storage.close();
  }
}
