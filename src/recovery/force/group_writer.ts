/**
 * Writes the groups of a forced cluster into its new storage.
 *
 * @module
 */
import {
  newestConf,
  type Storage,
  type StoredGroup,
} from "../../contracts/storage.ts";
import type {
  ConfChange,
  ConfChangeStep,
  Entry,
  MemberId,
} from "../../core/types.ts";
import { countSkipped, recoveryTerm } from "../../codec/recovery_term.ts";
import { skipEntry } from "../../rsm/restore_group.ts";
import {
  appendHostRecord,
  copyGroup,
  type ProgressListener,
  readHostRecords,
} from "../groups/copy_group.ts";
import type { RecoveryTarget, WriteGroups } from "../groups/write_storage.ts";
import { GroupNames } from "../groups/group_names.ts";
import { inOwnSecond, type RecoveryClock } from "../groups/recovery_clock.ts";
import type { Source } from "../groups/source.ts";
import type { ForcedGroupPlan, ForcePlan } from "./force_plan.ts";

/** Returns the `source` of a recovery from a storage. */
export function storageSource(storageId: string): string {
  return `storage ${storageId}`;
}

/** Returns a function that writes the planned groups into a new storage. */
export function createGroupWriter(
  logs: readonly Source[],
  plan: ForcePlan,
  progress?: ProgressListener,
  clock: RecoveryClock = inOwnSecond,
): WriteGroups {
  const write = async (
    { opened: { storageId }, storage }: RecoveryTarget,
    wallMs: number,
  ): Promise<void> => {
    const sources = plan.groups.flatMap((forced) => {
      const log = logs.find(({ directory }) => directory === forced.from);
      const stored = log?.opened.groups.find(({ group }) =>
        group === forced.group
      );
      return log && stored ? { forced, storage: log.storage, stored } : [];
    });
    const names = await GroupNames.ofLogs(sources);
    const usedIds = [...new Set(plan.groups.flatMap(({ removed }) => removed))];
    for (const source of sources) {
      const { forced: { group, ...forced }, stored } = source;
      // The named groups follow the catalog's members, so it must not give a new
      // host an id that one of them has used.
      const banned = names.isCatalog(group) ? usedIds : [];
      const more = takeoverEntries({ ...forced, banned, storageId }, stored);
      const end = () => more.at(-1) as Entry;
      if (names.isCatalog(group)) more.push(...names.rescueAfter(end()));
      const term = recoveryTerm(end().term, wallMs, plan.skipRevisions);
      const count = names.countSkip(group, countSkipped(forced.lastTerm, term));
      more.push(skipEntry({ index: end().index, term }, count));
      await copyGroup(source, {
        storage,
        group: plan.asGroup ?? group,
        id: forced.id,
        hardState: { term, vote: null, commit: end().index },
        more,
      }, progress);
    }
    for (const log of logs) await copyHostRecords(log, plan, storage);
  };
  return (target) => clock((wallMs) => write(target, wallMs));
}

/**
 * Copies the records that remain true in the new cluster: a diverged state is
 * still diverged, and a worker's storage still holds only some of its host's
 * groups.
 */
async function copyHostRecords(
  log: Source,
  { asGroup, directory, groups }: ForcePlan,
  storage: Pick<Storage, "readGroup" | "write">,
): Promise<void> {
  const taken = groups.filter(({ from }) => from === log.directory);
  for (const record of await readHostRecords(log)) {
    if ("own" in record && log.directory === directory) {
      await appendHostRecord(storage, record);
    }
    if (!("divergence" in record)) continue;
    // The new cluster has no other log to conflict with.
    if (record.divergence.isLogConflict) continue;
    if (!taken.some((forced) => forced.group === record.group)) continue;
    const group = asGroup ?? record.group;
    await appendHostRecord(storage, { ...record, group });
  }
}

/**
 * Returns the entries that replace all members with the new one: leave any
 * current joint configuration, enter one with the new member, and leave it.
 */
function takeoverEntries(
  { id, address, banned, removed, storageId }:
    & Pick<ForcedGroupPlan, "id" | "address" | "removed">
    & { readonly banned: readonly MemberId[]; readonly storageId: string },
  stored: StoredGroup,
): Entry[] {
  const { hardState, lastIndex, prevTerm, termRuns } = stored;
  const lastTerm = termRuns.at(-1)?.term ?? prevTerm;
  const term = Math.max(hardState.term, lastTerm) + 1;
  // After a repair, the newest configuration may come from entries that are lost.
  const newest = newestConf(stored);
  const { conf } = newest.index > lastIndex ? stored.snapshot : newest;
  const remaining = removed.filter((id) => !conf.removed.includes(id));
  const steps: ConfChangeStep[] = [
    { type: "addVoter", id, address },
    { type: "register", id, storageId },
    // Removing a member bans its address. Reassign the addresses first, so that
    // the lost servers can rejoin with empty disks.
    ...remaining.flatMap((id): ConfChangeStep[] => [
      { type: "update", id, address },
      { type: "remove", id },
    ]),
  ];
  const leave = { transition: "auto", steps: [] } as const;
  const changes: ConfChange[] = [
    leave,
    { transition: "explicit", steps },
    leave,
  ];
  // Only the removal of a member bans its id.
  const bans = banned.filter((id) => !conf.removed.includes(id))
    .flatMap((
      id,
    ): ConfChangeStep[] => [
      { type: "addLearner", id },
      { type: "remove", id },
    ]);
  if (bans.length > 0) changes.push({ transition: "simple", steps: bans });
  return changes.map((change, i): Entry => ({
    type: "confChange",
    term,
    index: lastIndex + 1 + i,
    change,
  }));
}
