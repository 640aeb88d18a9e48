/**
 * Forces a new cluster by copying a survivor's storage into an empty one.
 *
 * @module
 */
import * as z from "zod/mini";
import { type OptionShape, parseOptions, text } from "../../codec/options.ts";
import { STORAGE } from "../../codec/storage_option.ts";
import { appendHostRecord } from "../groups/copy_group.ts";
import {
  isRecoveredFrom,
  recoverOnce,
  withTarget,
} from "../groups/write_storage.ts";
import { createGroupWriter, storageSource } from "./group_writer.ts";
import { type ForceFromOptions, PLAN_OPTIONS, planFor } from "./force_plan.ts";
import { describeForce } from "./force_summary.ts";
import { inOwnSecond, type RecoveryClock } from "../groups/recovery_clock.ts";
import { openSource } from "../groups/source.ts";
import { openOthers } from "./survivors.ts";

const OPTIONS = z.strictObject(
  {
    ...PLAN_OPTIONS,
    from: z.strictObject({
      storage: STORAGE,
      deployment: text(),
      storageId: text(),
    }),
    storage: STORAGE,
  } satisfies OptionShape<ForceFromOptions>,
);

/**
 * Creates a new cluster from all groups of one survivor, like
 * `balsa force-new-cluster`, for any storage. This **can lose acknowledged
 * writes**, so read `docs/runbooks/lost-quorum.md` first, which has an example.
 *
 * Call this function before you start the member or host. It opens and closes
 * both storages, so start the member with a new `Storage` object. After one
 * success, further calls do nothing, so the call can run at every start. If it
 * is interrupted, a host refuses the new storage until the same call has
 * succeeded.
 *
 * The old storage keeps its groups, but is retired: no host starts on it again, and
 * another cluster can be forced from it only under another name.
 *
 * @returns The lines of the summary that the command prints, for your log. They
 * name any groups that need attention. Empty if the call had succeeded before.
 * @throws {ToolError} If `from` is not the storage with `from.storageId`, if
 * `storage` has other data, or if this deployment was already forced into another
 * storage. No data has changed.
 * @throws {TypeError | RangeError} If an option is wrong.
 * @throws {RaftError} If a storage fails.
 */
export function forceNewClusterFrom(
  options: ForceFromOptions,
): Promise<string[]> {
  return forceWithClock(options, inOwnSecond);
}

/** See {@linkcode forceNewClusterFrom}. */
export async function forceWithClock(
  options: ForceFromOptions,
  clock: RecoveryClock,
): Promise<string[]> {
  const { from, storage, ...planned } = parseOptions(
    "Cannot force a new cluster",
    OPTIONS,
    options,
  );
  if (from.storage === storage) {
    throw new RangeError(
      "Cannot force a new cluster: `from.storage` and `storage` must differ",
    );
  }
  const { deployment } = planned;
  const source = storageSource(from.storageId);
  return await withTarget(storage, deployment, async (target) => {
    // The old storage may be gone by now, and opening it would create it again.
    if (await isRecoveredFrom(target, source)) return [];
    const { storageId } = target.opened;
    const old = await openSource(from, "from.storage");
    try {
      const guarded = { ...planned, storageId: from.storageId };
      await using cleanup = new AsyncDisposableStack();
      const others = await openOthers(old, planned.others, cleanup);
      const plan = await planFor(old, others, guarded, storageId);
      const copy = createGroupWriter([old, ...others], plan, undefined, clock);
      const successor = { successor: deployment, storageId };
      const writeGroups = async () => {
        await copy(target);
        // The old storage must be retired before the new one becomes usable.
        await appendHostRecord(old.storage, successor);
      };
      await recoverOnce(target, { source, writeGroups });
      return [...describeForce(plan)];
    } finally {
      await old.storage.close();
    }
  });
}
