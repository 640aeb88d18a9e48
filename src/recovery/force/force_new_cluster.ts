/**
 * Creates a new cluster from one surviving member after permanent quorum loss.
 * This is not part of Raft, and can lose committed entries.
 *
 * The survivor's whole log becomes committed, and the survivor becomes the only
 * member, under a new id. All earlier ids are refused permanently. The new
 * storage has a different deployment name and storage id, so members of the
 * old cluster fail the handshake.
 *
 * @module
 */
import * as z from "zod/mini";
import { PATH } from "../../codec/kinds/path.ts";
import { findDatabaseKind } from "../../../storage/node/database_kind.ts";
import { resolveLinks } from "../../../storage/node/file_system.ts";
import { TOMBSTONE_GROUP } from "../../codec/host_records.ts";
import {
  callback,
  type OptionShape,
  parseOptions,
  text,
  wholeNumber,
} from "../../codec/options.ts";
import type { ProgressListener } from "../groups/copy_group.ts";
import { openFrozen } from "../files/data_directory.ts";
import { openPath, replaceDatabase } from "../files/database_file.ts";
import { type NewStorage, recoverOnce } from "../groups/write_storage.ts";
import { FrozenFileSystem } from "../files/frozen_file_system.ts";
import {
  replaceDirectory,
  type Replacement,
} from "../files/replace_directory.ts";
import type { Source } from "../groups/source.ts";
import { openOthers, requireIdle } from "./survivors.ts";
import {
  type ForceOptions,
  type ForcePlan,
  PLAN_OPTIONS,
  planFor,
} from "./force_plan.ts";
import { createGroupWriter, storageSource } from "./group_writer.ts";

const OPTIONS = z.strictObject(
  {
    ...PLAN_OPTIONS,
    directory: PATH,
    storageId: z.optional(text()),
    only: z.optional(z.strictObject({
      group: z.union([wholeNumber(1, TOMBSTONE_GROUP - 1), text()]),
      asGroup: wholeNumber(1, TOMBSTONE_GROUP - 1),
    })),
    progress: z.optional(callback<ProgressListener>()),
  } satisfies OptionShape<ForceOptions>,
);

/** The result of {@linkcode forceNewCluster}. */
export type ForceOutcome = ForcePlan & Replacement;

/**
 * Returns the plan of {@linkcode forceNewCluster} without changing anything.
 *
 * @throws {ToolError} If the operation would be refused.
 * @throws {RangeError} If an option is wrong.
 * @throws {RaftError} If a directory cannot be opened.
 */
export async function planForceNewCluster(
  given: ForceOptions,
): Promise<ForcePlan> {
  const options = parseOptions("Cannot force a new cluster", OPTIONS, given);
  await using cleanup = new AsyncDisposableStack();
  const log = cleanup.use(await openPath(options.directory));
  requireIdle(log);
  const others = await openOthers(log, options.others, cleanup);
  return await planFor(log, others, options);
}

/**
 * Replaces the survivor's data directory or database file with that of a new
 * cluster, and keeps the old data under another name. An interruption loses
 * nothing.
 *
 * @throws The errors of {@linkcode planForceNewCluster}. The survivor's data is
 *   then unchanged.
 */
export async function forceNewCluster(
  given: ForceOptions,
): Promise<ForceOutcome> {
  const options = parseOptions("Cannot force a new cluster", OPTIONS, given);
  const { deployment, directory, progress } = options;
  const path = resolveLinks(directory);
  // Check for refusals before locking the directory.
  let plan = await planForceNewCluster(options);
  // Plan again under the lock, because the data may have changed.
  const prepare = (log: Source): NewStorage => ({
    deployment,
    write: async (target) => {
      await using cleanup = new AsyncDisposableStack();
      const others = await openOthers(log, options.others, cleanup);
      plan = await planFor(log, others, options);
      await recoverOnce(target, {
        source: storageSource(plan.formerStorageId),
        writeGroups: createGroupWriter([log, ...others], plan, progress),
      });
    },
  });
  const kind = findDatabaseKind(path);
  const replacement = kind !== undefined
    ? await replaceDatabase(kind, path, prepare)
    : await replaceDirectory(path, "force", async () => {
      const log = await openFrozen(path, new FrozenFileSystem());
      return { ...prepare(log), end: () => log.storage.close() };
    });
  return { ...plan, ...replacement };
}
