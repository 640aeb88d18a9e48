/**
 * Forces a new cluster by copying a survivor's storage into an empty one.
 *
 * @module
 */
import * as z from "zod/mini";
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import {
  type OptionShape,
  parseOptions,
  text,
  utf8Text,
  wholeNumber,
} from "../codec/options.ts";
import { STORAGE } from "../codec/storage_option.ts";
import type { Storage } from "../contracts/storage.ts";
import type { GroupId } from "../core/types.ts";
import { MAX_SKIP } from "../rsm/restore_group.ts";
import { createStorage, type Fill } from "./fill_storage.ts";
import { createFill, planFor } from "./force_new_cluster.ts";
import { openSource } from "./source.ts";
import { ToolError } from "./tool_error.ts";

/** Options of {@linkcode forceNewClusterFrom}. */
export interface ForceFromOptions {
  /** The survivor's storage, of any kind, and the name of its deployment. */
  readonly from: { readonly storage: Storage; readonly deployment: string };
  /** Another storage, of any kind and without data. */
  readonly storage: Storage;
  /** Name of the new deployment. It must differ from the old name. */
  readonly deployment: string;
  /** New id of the member in all groups. None of them may have used it. */
  readonly id: number;
  /** Address of the member. @default {the address of the survivor} */
  readonly address?: string | undefined;
  /**
   * Data directories or database files of other survivors. The operation is refused
   * if one of them has newer data.
   */
  readonly others?: readonly string[] | undefined;
  /**
   * Number of revisions that each state machine skips, from 1 to 10^13, so that no
   * new value gets the revision of a lost write.
   *
   * @default {10^12}
   */
  readonly skipRevisions?: number | undefined;
}

export const FROM: z.ZodMiniType<
  ForceFromOptions["from"],
  ForceFromOptions["from"]
> = z.strictObject({ storage: STORAGE, deployment: text() });

const OPTIONS = z.strictObject(
  {
    from: FROM,
    storage: STORAGE,
    deployment: utf8Text(),
    id: wholeNumber(),
    address: z.optional(utf8Text()),
    others: z.optional(z.array(text())),
    skipRevisions: z.optional(wholeNumber(1, MAX_SKIP)),
  } satisfies OptionShape<ForceFromOptions>,
);

/**
 * Creates a new cluster from all groups of one survivor, like
 * `balsa force-new-cluster`, for a `RaftHost` on any storage. This **can lose
 * acknowledged writes**, so read `docs/runbooks/lost-quorum.md` first.
 *
 * Opens and closes both storages, and leaves the old groups unchanged. If the
 * operation is interrupted, a host refuses the new storage until the same call has
 * succeeded.
 *
 * @throws {ToolError} If the new storage has data, or the old one has none.
 * @throws {TypeError | RangeError} If an option is wrong.
 * @throws {RaftError} If a storage fails.
 */
export async function forceNewClusterFrom(
  options: ForceFromOptions,
): Promise<void> {
  parseOptions("Cannot force a new cluster", OPTIONS, options);
  const { deployment, storage } = options;
  await withSurvivor(
    options,
    (fill) => createStorage(storage, deployment, fill),
  );
}

/**
 * Calls `use` with the function that copies the groups of the old storage, which
 * is open meanwhile. Returns the ids of these groups.
 */
export async function withSurvivor(
  { address, from, id, storage, ...options }: ForceFromOptions,
  use: (fill: Fill) => Promise<unknown>,
): Promise<GroupId[]> {
  if (from.storage === storage) {
    throw new RangeError(
      "Cannot force a new cluster: `from` has the new storage, expected the old one",
    );
  }
  const old = await openSource(from, "the old storage");
  try {
    const groups = old.opened.groups
      .filter(({ group, lastIndex }) =>
        group !== TOMBSTONE_GROUP && lastIndex > 0
      )
      .map(({ group }) => ({ group, id, address }));
    if (groups.length === 0) {
      throw new ToolError(
        "Cannot force a new cluster: the storage in `from` is empty, check its path",
      );
    }
    await use(createFill(old, await planFor(old, { ...options, groups })));
    return groups.map(({ group }) => group);
  } finally {
    await old.storage.close();
  }
}
