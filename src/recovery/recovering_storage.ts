/**
 * Recovers a data directory when its member starts. Each recovery runs only
 * once, so restarting with the same options is safe.
 *
 * @module
 */
import fs from "node:fs";
import * as z from "zod/mini";
import {
  nodeFileSystem,
  resolveLinks,
} from "../../storage/node/file_system.ts";
import { WalStorage } from "../../storage/wal/mod.ts";
import {
  type OptionShape,
  parseOptions,
  text,
  wholeNumber,
} from "../codec/options.ts";
import type { OpenedStorage, StorageIdentity } from "../contracts/storage.ts";
import type { GroupId, MemberAddress, MemberId } from "../core/types.ts";
import { MAX_SKIP } from "../rsm/restore_group.ts";
import { readOwner, requireDataDirectory } from "./data_directory.ts";
import { forceNewCluster } from "./force_new_cluster.ts";
import {
  keptDirectories,
  removeParts,
  undoReplacement,
} from "./replace_directory.ts";
import { restore, type RestoreOptions } from "./restore.ts";
import { ToolError } from "./tool_error.ts";

/** Selects the backup from which a member starts. */
export interface RestoreAtStart
  extends Pick<RestoreOptions, "file" | "sameDeployment" | "skipRevisions"> {}

/** Selects the data directory from which a new cluster starts. */
export interface ForceAtStart {
  /**
   * Storage id of the old data directory: 32 hexadecimal digits. The command
   * `balsa inspect` prints it.
   */
  readonly storageId: string;
  /**
   * Data directories of other survivors. The start is refused if one of them has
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
        storageId: z.string(),
        others: z.optional(z.array(text())),
        skipRevisions: z.optional(wholeNumber(1, MAX_SKIP)),
      } satisfies OptionShape<ForceAtStart>,
    )),
  }),
});

/** The member that starts, and how to recover its data. */
export interface RecoveryOptions {
  readonly directory: string;
  readonly group: GroupId;
  readonly id: MemberId;
  readonly address: string | undefined;
  readonly members: readonly MemberAddress[];
  readonly restore: RestoreAtStart | undefined;
  readonly forceNewCluster: ForceAtStart | undefined;
}

/**
 * A write-ahead log that recovers its directory before it opens the log. It
 * refuses a directory without data of the group, where the member would create an
 * empty group.
 */
export class RecoveringStorage extends WalStorage {
  readonly #options: RecoveryOptions;

  /** @throws {TypeError | RangeError} If an option is wrong. */
  constructor(options: RecoveryOptions) {
    super({ directory: options.directory });
    parseOptions("Cannot start a member", OPTIONS, { recovery: options });
    this.#options = options;
  }

  /**
   * Recovers the directory if necessary, and opens it.
   *
   * @throws {ToolError} If the recovery is refused, or if the directory has no
   * data of the group.
   * @throws {RangeError} If it is not a data directory, or if an option is
   * wrong.
   * @throws {RaftError} The errors of `WalStorage.open`.
   */
  override async open(identity: StorageIdentity): Promise<OpenedStorage> {
    const { directory, forceNewCluster, group, id, members, restore } =
      this.#options;
    const { deployment } = identity;
    if (restore !== undefined) {
      await restoreOnce({
        ...restore,
        directory,
        deployment,
        group,
        id,
        members,
      });
    }
    if (forceNewCluster !== undefined) {
      await forceOnce(this.#options, forceNewCluster, deployment);
    }
    const opened = await super.open(identity);
    if (opened.groups.some((stored) => stored.group === group)) return opened;
    await this.close();
    throw new ToolError(
      `Cannot start from "${directory}": it has no data of group ${group}, expected a directory with this group, or an empty one for a restore`,
    );
  }
}

/** Restores a backup if the directory is missing or empty. */
async function restoreOnce(options: RestoreOptions): Promise<void> {
  const path = resolveLinks(options.directory);
  const hasFiles = fs.existsSync(path) && fs.readdirSync(path).length > 0;
  if (hasFiles) return requireDataDirectory(nodeFileSystem(), path);
  await removeParts(path);
  await restore(options);
}

/**
 * Forces a new cluster if the directory still has its old storage id. The
 * operation changes that id, so it runs only once.
 */
async function forceOnce(
  { address, directory, group, id }: RecoveryOptions,
  { storageId, others, skipRevisions }: ForceAtStart,
  deployment: string,
): Promise<void> {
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
