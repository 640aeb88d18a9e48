/**
 * Restores a backup when a member starts. The restore runs only once, so
 * restarting with the same options is safe.
 *
 * @module
 */
import * as z from "zod/mini";
import { parseOptions } from "../../codec/options.ts";
import { TOMBSTONE_GROUP } from "../../codec/host_records.ts";
import type { OpenedStorage, Storage } from "../../contracts/storage.ts";
import type { GroupId } from "../../core/types.ts";
import {
  openTarget,
  readRecovery,
  recoverOnce,
  type RecoveryTarget,
} from "../groups/write_storage.ts";
import {
  prepareRestore,
  requireLogOrEmpty,
  RESTORE_OPTIONS,
  type RestoreOptions,
} from "./restore.ts";
import { ToolError } from "../tool_error.ts";

/** Selects the backup from which a member starts. */
export interface RestoreAtStart
  extends Pick<RestoreOptions, "file" | "sameDeployment" | "skipRevisions"> {}

const { file, sameDeployment, skipRevisions } = RESTORE_OPTIONS.shape;
const OPTIONS = z.object({
  recovery: z.object({
    restore: z.strictObject({ file, sameDeployment, skipRevisions }),
  }),
});

/** The member that starts. */
interface RestoredMember
  extends Pick<RestoreOptions, "deployment" | "id" | "members"> {
  readonly storage: Storage;
  /** Set if `storage` is the write-ahead log of the option `directory`. */
  readonly directory: string | undefined;
  readonly group: GroupId;
}

/**
 * Returns a function that opens the storage, and restores its data if necessary.
 * That function throws a `ToolError` if the restore is refused, and if the storage
 * does not have the group, which the member would otherwise create empty.
 *
 * @throws {TypeError | RangeError} If an option is wrong.
 */
export function restoreAtStart(
  { directory, storage, ...member }: RestoredMember,
  restore: RestoreAtStart,
): () => Promise<OpenedStorage> {
  const given = { recovery: { restore } };
  ({ restore } =
    parseOptions("Cannot start a member", OPTIONS, given).recovery);
  return async () => {
    if (directory !== undefined) requireLogOrEmpty(directory);
    const target = await openTarget(storage, member.deployment);
    try {
      return await restoreOnce(target, { ...member, ...restore });
    } catch (error) {
      // A failure of `close` must not mask the original error.
      await storage.close().catch(() => {});
      throw error;
    }
  };
}

/** Returns the contents of the storage after the restore. */
async function restoreOnce(
  target: RecoveryTarget,
  options: RestoreOptions & { readonly group: GroupId },
): Promise<OpenedStorage> {
  const { file, group } = options;
  const { opened, storage } = target;
  // A finished restore is recognized by the backup's path as well as its
  // digest, because the file may since have been deleted, or overwritten with a
  // backup of the new cluster.
  const suffix = ` in "${file}"`;
  const last = await readRecovery(target);
  const done = last?.isFinished ? last.source : "";
  const recovery = done.endsWith(suffix)
    ? undefined
    : (await prepareRestore(options)).recovery;
  if (recovery !== undefined && !done.startsWith(recovery.source)) {
    await recoverOnce(target, {
      ...recovery,
      source: recovery.source + suffix,
    });
    // A storage is opened only once, so read what `open` would return now.
    const groups = await Promise.all(
      [group, TOMBSTONE_GROUP].map((id) => storage.readGroup(id)),
    );
    return {
      ...opened,
      groups: groups.flatMap((stored) => stored ?? []),
      remaining: [],
    };
  }
  if (opened.groups.some((stored) => stored.group === group)) return opened;
  throw new ToolError(
    `Cannot start a member: the storage is not empty, but does not contain group ${group}`,
  );
}
