/**
 * Decides what a forced cluster takes from which survivor, or refuses to force
 * it. It only reads their data.
 *
 * @module
 */
import * as z from "zod/mini";
import { ADDRESS } from "../../codec/kinds/address.ts";
import { NEW_NAME } from "../../codec/kinds/name.ts";
import { describeInterruption } from "../../codec/host_records.ts";
import { PATH } from "../../codec/kinds/path.ts";
import {
  type OptionShape,
  utf8Text,
  wholeNumber,
} from "../../codec/options.ts";
import type { Storage } from "../../contracts/storage.ts";
import type { GroupId, LogIndex, MemberId, Term } from "../../core/types.ts";
import { MAX_SKIP } from "../../codec/recovery_term.ts";
import { describeGroups, type NamedGroup } from "../../util/describe_groups.ts";
import { nameOption, phrase, phraseError } from "../../util/phrase.ts";
import { type ProgressListener, usedMemberIds } from "../groups/copy_group.ts";
import { readRecovery, readSuccessors } from "../groups/write_storage.ts";
import { GroupNames } from "../groups/group_names.ts";
import { type Source, streamEntries } from "../groups/source.ts";
import {
  compareSurvivors,
  type SurvivingGroup,
  type Survivor,
} from "./survivors.ts";
import { ToolError } from "../tool_error.ts";

/** Options of `forceNewClusterFrom`. */
export interface ForceFromOptions {
  /** The survivor's data. */
  readonly from: {
    /** The survivor's storage, of any kind. */
    readonly storage: Storage;
    /** Name of the old deployment. */
    readonly deployment: string;
    /**
     * The id that `balsa inspect` prints, and `storage.open()` returns. Any other
     * storage is refused, so the same call cannot create a cluster on a second
     * server.
     */
    readonly storageId: string;
  };
  /**
   * The storage of the new cluster. It can be of any kind, and must be empty.
   */
  readonly storage: Storage;
  /** Name of the new deployment. It must never have been used. */
  readonly deployment: string;
  /**
   * New id of the member in all groups. No group may have used this id before.
   */
  readonly id: MemberId;
  /** Address of the member. @default {the address of the survivor} */
  readonly address?: string | undefined;
  /**
   * Data directories or database files of other survivors. Each group is taken
   * from the survivor with its newest data. The operation is refused if together
   * they have a quorum in every group.
   */
  readonly others?: readonly string[] | undefined;
  /**
   * Number of revisions to skip in addition to the usual ones, from 1 to 10^13.
   * The state machine's other counters, such as lease ids, advance equally.
   * The same option of `restore` describes the rare cases that need it.
   *
   * @default {none}
   */
  readonly skipRevisions?: number | undefined;
}

/** The options that the CLI command and `forceNewClusterFrom` share. */
type PlanOptions = Omit<ForceFromOptions, "from" | "storage">;

export const PLAN_OPTIONS: OptionShape<PlanOptions, PlanOptions> = {
  deployment: z.pipe(utf8Text(), NEW_NAME),
  id: wholeNumber(),
  address: z.optional(z.pipe(utf8Text(), ADDRESS)),
  others: z.optional(z.array(PATH)),
  skipRevisions: z.optional(wholeNumber(1, MAX_SKIP)),
};

/** Options of {@linkcode forceNewCluster}. */
export interface ForceOptions extends PlanOptions {
  /** Data directory or database file of the survivor. */
  readonly directory: string;
  /** Id of the only storage that the operation may use. A preview needs none. */
  readonly storageId?: string | undefined;
  /**
   * Recovers only `group`, under the number `asGroup`. This helps if the storage
   * has lost a group without which the program cannot start.
   */
  readonly only?:
    | { readonly group: GroupId | string; readonly asGroup: GroupId }
    | undefined;
  /** Receives the number of copied bytes of the log. */
  readonly progress?: ProgressListener | undefined;
}

/** The plan for one group. */
export interface ForcedGroupPlan extends NamedGroup {
  /** Path of the survivor that has the newest data of this group. */
  readonly from: string;
  /** True if the survivors could elect a leader in this group. */
  readonly hasQuorum: boolean;
  /** True if the member that owns the data has stopped as diverged. */
  readonly isDiverged: boolean;
  /** Id of the member that owns the data. */
  readonly formerId: MemberId;
  /** Id of the only member of the new group. */
  readonly id: MemberId;
  /** Address of that member. */
  readonly address: string;
  /** Index of the last entry that survives. */
  readonly lastIndex: LogIndex;
  /** Term of that entry. */
  readonly lastTerm: Term;
  /**
   * Highest index that the survivor knows to be committed. The operation also
   * commits all later entries, even if they were never acknowledged.
   */
  readonly commit: LogIndex;
  /** Ids that the new group refuses permanently. */
  readonly removed: readonly MemberId[];
}

/** The plan of {@linkcode forceNewCluster}. */
export interface ForcePlan {
  /** Data directory of the survivor. */
  readonly directory: string;
  /** Id of the survivor's storage. */
  readonly formerStorageId: string;
  /** Name of the old deployment. */
  readonly formerDeployment: string;
  /** Name of the new deployment. */
  readonly deployment: string;
  /**
   * Deployments that were already forced from a survivor's data, and may still
   * be running.
   */
  readonly successors: readonly string[];
  /** The groups of the new cluster. */
  readonly groups: readonly ForcedGroupPlan[];
  /** New id of the only group. `null` if all groups keep their ids. */
  readonly asGroup: GroupId | null;
  /** The option `skipRevisions`, or 0. */
  readonly skipRevisions: number;
  /**
   * Groups that the new cluster does not get, because no survivor has any of
   * their data, or because `only` selects another group.
   */
  readonly leftOut: readonly NamedGroup[];
  /** Groups that the catalog does not list, with the names that they had. */
  readonly unclaimed: readonly NamedGroup[];
}

/**
 * Returns the plan for the survivor `log` and the other survivors.
 *
 * @param targetId Id of the new storage, if it exists already.
 * @throws The errors of {@linkcode planForceNewCluster}.
 */
export async function planFor(
  log: Source,
  others: readonly Source[],
  options: Omit<ForceOptions, "directory">,
  targetId?: string,
): Promise<ForcePlan> {
  const { directory, owner } = log;
  const { deployment, only } = options;
  const refusal = await findRefusal(log, others, options, targetId);
  if (refusal !== undefined) {
    throw new ToolError(`Cannot force a new cluster: ${refusal}`);
  }
  const all = await compareSurvivors(log, others);
  const names = await GroupNames.ofLogs(
    all.map(({ best: { log, stored } }) => ({ storage: log.storage, stored })),
  );
  if (only === undefined && names.problem !== undefined) {
    throw new ToolError(
      `Cannot force a new cluster: the catalog is unreadable, so groups that it does not list could be lost: ${names.problem}. Use another survivor, or restore a backup`,
    );
  }
  const wanted = only && names.resolve(only.group, directory);
  const kept = all.filter(({ best: { group, lastIndex } }) =>
    lastIndex > 0 && group === (wanted ?? group) && !names.hasNeverServed(group)
  );
  if (kept.length === 0) {
    const missing = wanted === undefined ? "any group" : names.describe(wanted);
    throw new ToolError(
      `Cannot force a new cluster: "${directory}" has no data of ${missing}`,
    );
  }
  const address = options.address ?? await findOwnAddress(all);
  const groups: ForcedGroupPlan[] = [];
  for (const one of kept) {
    const named = names.identify(one.best.group);
    groups.push(await planGroup(one, named, { id: options.id, address }));
  }
  // Ignore inactive groups in the quorum check. A survivor that has missed a
  // deletion may hold the last copy of that group, which never has a quorum.
  const needed = groups.filter(({ group }) => !names.isInactive(group));
  // `only` is allowed despite a quorum, because it is meant for a program that
  // cannot start after the loss of another group.
  if (only === undefined && needed.every(({ hasQuorum }) => hasQuorum)) {
    const rest = needed.length > 1 ? ", as do all other groups" : "";
    throw new ToolError(
      `Cannot force a new cluster: ${
        kept[0]?.quorum
      }${rest}. Start the survivors without this command`,
    );
  }
  const leftOut = all.filter((one) =>
    !kept.includes(one) && !names.hasNeverServed(one.best.group)
  )
    .map(({ best }) => names.identify(best.group));
  leftOut.push(...names.listedExcept([...groups, ...leftOut]));
  const successors = await Promise.all([log, ...others].map(readSuccessors));
  return {
    directory,
    formerStorageId: owner.storageId,
    formerDeployment: owner.deployment,
    deployment,
    successors: successors.flat().map(({ successor }) => successor),
    groups,
    asGroup: only?.asGroup ?? null,
    skipRevisions: options.skipRevisions ?? 0,
    leftOut,
    unclaimed: only ? [] : names.unclaimed(),
  };
}

/**
 * Returns the reason to refuse the operation, for example because this is the
 * wrong storage or the operation has already run.
 */
async function findRefusal(
  log: Source,
  others: readonly Source[],
  { deployment, storageId }: Pick<ForceOptions, "deployment" | "storageId">,
  targetId: string | undefined,
): Promise<string | undefined> {
  const { directory, owner } = log;
  const recovery = await readRecovery(log);
  if (recovery?.isFinished === false) return describeInterruption(recovery);
  if (deployment === owner.deployment) {
    return recovery === undefined
      ? `"${deployment}" is the name of the old deployment. Choose a new name, which keeps old members out`
      : `"${directory}" was already recovered as "${deployment}", from ${recovery.source}. Start its member, or choose a new name to recover it again`;
  }
  if (owner.storageId !== (storageId ?? owner.storageId)) {
    return `the operation is meant for storage ${storageId}, but "${directory}" is storage ${owner.storageId}. Check the path. If this server is not the chosen survivor, skip this step on it, and let it join the new cluster`;
  }
  for (const survivor of [log, ...others]) {
    const isNameUsed = (await readSuccessors(survivor)).some((record) =>
      record.successor === deployment &&
      record.storageId !== targetId
    );
    if (!isNameUsed) continue;
    return `"${deployment}" was already forced from "${survivor.directory}" into another storage, and may have accepted writes. If that storage is lost, let this server join "${deployment}". To start over, stop all of its members and choose a new name`;
  }
}

/**
 * Scans a survivor's log for all member ids ever used, and for the survivor's
 * latest address.
 */
async function scanMembers({ conf, isWitness, log, stored }: Survivor) {
  const seen = new Set([...usedMemberIds(conf), stored.id]);
  let address = conf.addresses.find(({ id }) => id === stored.id)?.address;
  // The snapshot's configuration already covers all earlier ids.
  const from = Math.max(stored.firstIndex, stored.snapshot.index + 1);
  for await (const entry of streamEntries(log.storage, stored, { from })) {
    if (entry.type === "omitted") isWitness = true;
    if (entry.type !== "confChange") continue;
    for (const step of entry.change.steps) {
      if (step.id !== 0) seen.add(step.id);
      if (step.id === stored.id) address = step.address ?? address;
    }
  }
  return { address, isWitness, seen };
}

/**
 * Returns the survivor's address from the first group that records it. A host
 * has one address for all its groups. With a catalog, the first group is the
 * catalog's own, whose membership the named groups follow.
 */
async function findOwnAddress(all: readonly SurvivingGroup[]): Promise<string> {
  for (const { own } of all) {
    const address = own && (await scanMembers(own)).address;
    if (address !== undefined) return address;
  }
  throw phraseError(
    RangeError,
    phrase`Cannot force a new cluster: the data has no address for the survivor, so set ${
      nameOption("address")
    }`,
  );
}

async function planGroup(
  { best, quorum }: SurvivingGroup,
  named: NamedGroup,
  { id, address }: Pick<ForcedGroupPlan, "id" | "address">,
): Promise<ForcedGroupPlan> {
  const { lastIndex, lastTerm, log, stored } = best;
  const group = describeGroups([named]);
  const { isWitness, seen } = await scanMembers(best);
  if (isWitness) {
    throw new ToolError(
      `Cannot force a new cluster: member ${best.id} of ${group} is a witness, which has no data`,
    );
  }
  const removed = [...seen].sort((a, b) => a - b);
  if (seen.has(id)) {
    throw new RangeError(
      `Cannot force a new cluster: id ${id} was already used in ${group}. Choose an id other than ${
        removed.join(", ")
      }`,
    );
  }
  return {
    ...named,
    from: log.directory,
    hasQuorum: quorum !== undefined,
    isDiverged: best.isDiverged,
    formerId: best.id,
    id,
    address,
    lastIndex,
    lastTerm,
    commit: Math.max(stored.hardState.commit, stored.snapshot.index),
    removed,
  };
}
