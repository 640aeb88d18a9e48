/**
 * Recovers a storage when its member starts. Each recovery runs only
 * once, so restarting with the same options is safe.
 *
 * @module
 */
import * as z from "zod/mini";
import { nodeFileSystem } from "../../storage/node/file_system.ts";
import {
  type OptionShape,
  parseOptions,
  text,
  wholeNumber,
} from "../codec/options.ts";
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import type { OpenedStorage, Storage } from "../contracts/storage.ts";
import type { GroupId, MemberAddress, MemberId } from "../core/types.ts";
import { MAX_SKIP } from "../rsm/restore_group.ts";
import { readOwner } from "./data_directory.ts";
import { type Fill, fillStorage, hasData } from "./fill_storage.ts";
import { FROM, withSurvivor } from "./force_from.ts";
import { forceNewCluster } from "./force_new_cluster.ts";
import {
  keptDirectories,
  removeParts,
  undoReplacement,
} from "./replace_directory.ts";
import {
  prepareRestore,
  requireLogOrEmpty,
  type RestoreOptions,
} from "./restore.ts";
import { ToolError } from "./tool_error.ts";

/** Selects the backup from which a member starts. */
export interface RestoreAtStart
  extends Pick<RestoreOptions, "file" | "sameDeployment" | "skipRevisions"> {}

/** Selects the data from which a new cluster starts: `from` or `storageId`. */
export interface ForceAtStart {
  /**
   * The survivor's old storage, of any kind, and the name of its deployment. Its
   * groups are copied into the member's storage, unless that has data.
   */
  readonly from?:
    | { readonly storage: Storage; readonly deployment: string }
    | undefined;
  /**
   * Storage id of the old data in `directory`, which `balsa inspect` prints. The
   * directory is replaced only while it has this id.
   */
  readonly storageId?: string | undefined;
  /**
   * Data directories or database files of other survivors. The start is refused if one of them has
   * newer data.
   */
  readonly others?: readonly string[] | undefined;
  /**
   * Number of revisions that the state machine skips, from 1 to 10^13, so that no
   * new value gets the revision of a lost write.
   *
   * @default {10^12}
   */
  readonly skipRevisions?: number | undefined;
}

const OPTIONS = z.object({
  recovery: z.object({
    restore: z.optional(z.strictObject(
      {
        file: text(),
        sameDeployment: z.optional(z.boolean()),
        skipRevisions: z.optional(wholeNumber(1, MAX_SKIP)),
      } satisfies OptionShape<RestoreAtStart>,
    )),
    forceNewCluster: z.optional(z.strictObject(
      {
        from: z.optional(FROM),
        storageId: z.optional(z.string()),
        others: z.optional(z.array(text())),
        skipRevisions: z.optional(wholeNumber(1, MAX_SKIP)),
      } satisfies OptionShape<ForceAtStart>,
    )),
  }),
});

/** The member that starts, and how to recover its data. */
export interface RecoveryOptions {
  readonly storage: Storage;
  /** Set if `storage` is the write-ahead log of the option `directory`. */
  readonly directory: string | undefined;
  readonly deployment: string;
  readonly group: GroupId;
  readonly id: MemberId;
  readonly address: string | undefined;
  readonly members: readonly MemberAddress[];
  readonly restore: RestoreAtStart | undefined;
  readonly forceNewCluster: ForceAtStart | undefined;
}

/**
 * Returns a function that opens the storage, and recovers its data if necessary.
 * That function throws a `ToolError` if the recovery is refused, and if the storage
 * lacks the group, which the member would otherwise create empty.
 *
 * @throws {TypeError | RangeError} If an option is wrong.
 */
export function recoverAtStart(
  options: RecoveryOptions,
): () => Promise<OpenedStorage> {
  parseOptions("Cannot start a member", OPTIONS, { recovery: options });
  const { deployment, directory, forceNewCluster: force, storage } = options;
  const { from, storageId } = force ?? {};
  const isInPlace = storageId !== undefined && directory !== undefined;
  if (force && (from === undefined ? !isInPlace : storageId !== undefined)) {
    throw new RangeError(
      "Cannot start a member with `recovery.forceNewCluster`: expected either `from` with the old storage, or `storageId` with the option `directory`",
    );
  }
  return async () => {
    if (isInPlace) await forceInPlace(options, directory, storageId);
    else if (directory !== undefined) requireLogOrEmpty(directory);
    const opened = await storage.open({ deployment });
    try {
      return await recover(options, opened);
    } catch (error) {
      // A failure of `close` must not mask the original error.
      await storage.close().catch(() => {});
      throw error;
    }
  };
}

/** Fills an open storage unless it has data, and returns its contents. */
async function recover(
  options: RecoveryOptions,
  opened: OpenedStorage,
): Promise<OpenedStorage> {
  const { group, storage } = options;
  if (!await hasData({ storage, opened })) {
    const ids = await withFill(
      options,
      (fill) => fillStorage({ storage, opened }, fill),
    );
    // A storage is opened only once, so read what `open` would return now.
    const groups = await Promise.all(
      [...ids, TOMBSTONE_GROUP].map((id) => storage.readGroup(id)),
    );
    opened = {
      ...opened,
      groups: groups.flatMap((stored) => stored ?? []),
      remaining: [],
    };
  }
  if (opened.groups.some((stored) => stored.group === group)) return opened;
  throw new ToolError(
    `Cannot start from the storage: it has no data of group ${group}, expected one with this group, or an empty one`,
  );
}

/** Calls `use` with the function that writes the groups, and returns their ids. */
async function withFill(
  {
    address,
    deployment,
    forceNewCluster,
    group,
    id,
    members,
    restore,
    storage,
  }: RecoveryOptions,
  use: (fill: Fill) => Promise<void>,
): Promise<readonly GroupId[]> {
  if (restore !== undefined) {
    const options = { ...restore, deployment, group, id, members };
    await use((await prepareRestore(options)).fill);
    return [group];
  }
  const { from, others, skipRevisions } = forceNewCluster ?? {};
  if (from === undefined) return [];
  const options = { address, deployment, from, id, others, skipRevisions };
  return await withSurvivor({ ...options, storage }, use);
}

/**
 * Forces a new cluster if the directory still has its old storage id. The
 * operation changes that id, so it runs only once.
 */
async function forceInPlace(
  { address, deployment, forceNewCluster: force, group, id }: RecoveryOptions,
  directory: string,
  storageId: string,
): Promise<void> {
  const { others, skipRevisions } = force ?? {};
  const path = await undoReplacement(directory);
  const owner = await readOwner(nodeFileSystem(), path);
  if (owner.storageId !== storageId) {
    if (owner.deployment === deployment) return;
    throw new ToolError(
      `Cannot force a new cluster: "${directory}" has the storage id ${owner.storageId}, expected ${storageId}`,
    );
  }
  await refuseIfForced(path, storageId);
  await removeParts(path);
  await forceNewCluster({
    directory,
    groups: [{ group, id, address }],
    deployment,
    others,
    skipRevisions,
  });
}

/**
 * Refuses a copy of a directory from which a new cluster was already forced.
 * That cluster may have accepted writes since then.
 *
 * @throws {ToolError} If the old directory was kept next to `path`.
 */
async function refuseIfForced(
  path: string,
  storageId: string,
): Promise<void> {
  for (const kept of keptDirectories(path, "force")) {
    const owner = await readOwner(nodeFileSystem(), kept);
    if (owner.storageId !== storageId) continue;
    throw new ToolError(
      `Cannot force a new cluster: this was already done, and "${kept}" is the old directory. "${path}" is a copy of it. The new cluster may have accepted writes since then, so start from its data`,
    );
  }
}
