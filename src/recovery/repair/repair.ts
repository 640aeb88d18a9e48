/**
 * Repairs a damaged data directory. Each group keeps its newest intact snapshot
 * and the intact entries that continue it, so damage in one group does not
 * affect other groups. The repair writes a new log and a report, and keeps the
 * old log.
 *
 * @module
 */
import fs from "node:fs";
import { dirname, resolve } from "node:path";
import { nodeFileSystem } from "../../../storage/node/file_system.ts";
import { TOMBSTONE_GROUP } from "../../codec/host_records.ts";
import {
  newestConf,
  type Storage,
  type StoredGroup,
} from "../../contracts/storage.ts";
import { allMembers } from "../../core/tracker.ts";
import type {
  AppliedConf,
  Entry,
  GroupId,
  LogIndex,
  MemberId,
} from "../../core/types.ts";
import { countSkipped, recoveryTerm } from "../../codec/recovery_term.ts";
import { skipEntry } from "../../rsm/restore_group.ts";
import { type GroupTrace, withConf } from "../inspect/check_segment.ts";
import {
  appendHostRecord,
  copyGroup,
  type GroupSource,
  type ProgressListener,
} from "../groups/copy_group.ts";
import { findLockHolder } from "../files/data_directory.ts";
import { recordRelease } from "../groups/write_storage.ts";
import { GroupNames } from "../groups/group_names.ts";
import {
  replaceDirectory,
  type Replacement,
} from "../files/replace_directory.ts";
import {
  type DroppedData,
  findMemberId,
  type Salvage,
  salvage,
} from "./salvage.ts";
import { fenceAfter, isComplete, planFences } from "./fences.ts";
import { ToolError } from "../tool_error.ts";
import type { Verification } from "../inspect/verify.ts";

/** A group that the repair keeps. */
export interface SavedGroup {
  /** Id of the group. */
  readonly group: GroupId;
  /** Id of the member that owns the data. */
  readonly id: MemberId;
  /** Index of the last entry that is kept. */
  readonly lastIndex: LogIndex;
  /** Ids of the other members, which may still have the dropped entries. */
  readonly others: readonly MemberId[];
  /**
   * True if the member cannot start from the repaired directory, because other
   * members may rely on votes and entries that it has lost. The data is then
   * usable only with `forceNewCluster`.
   */
  readonly needsNewCluster: boolean;
}

/** The plan of {@linkcode repair}. */
export interface RepairPlan {
  /** Path of the directory. */
  readonly directory: string;
  /** The damage in the directory. */
  readonly verification: Verification;
  /** True if some required data cannot be read. */
  readonly isNeeded: boolean;
  /** Required data that cannot be read. `verification` lists all damage. */
  readonly dropped: readonly DroppedData[];
  /** Groups that the repair keeps. */
  readonly groups: readonly SavedGroup[];
  /**
   * Groups that the repair loses, because neither their log nor a snapshot is
   * usable. The host refuses to start their members again, except those of
   * `unprotectedGroups`.
   *
   * The group `Number.MAX_SAFE_INTEGER` has no members. It records which members
   * were destroyed on this host. If it is lost, the host cannot refuse them.
   */
  readonly lostGroups: readonly GroupId[];
  /**
   * Lost groups whose member has an unknown id. The host cannot refuse these
   * members. Do not start them again, because they would start without data.
   */
  readonly unprotectedGroups: readonly GroupId[];
  /** Kept groups that are known to lose entries. */
  readonly truncatedGroups: readonly GroupId[];
  /**
   * Kept groups that are known to lose nothing. Unreadable data may have held the
   * last entries of any other group.
   */
  readonly completeGroups: readonly GroupId[];
  /**
   * Named groups whose move, deletion or replacement may have been in the unreadable
   * data. They refuse all calls until an operator deletes or restores them.
   */
  readonly fencedGroups: readonly GroupId[];
  /** The names of a catalog's groups, by their numbers. */
  readonly names: Readonly<Partial<Record<GroupId, string>>>;
}

/** The result of {@linkcode repair}. */
export interface RepairOutcome extends RepairPlan, Replacement {
  /** Path of the report, which contains this result as JSON. */
  readonly report: string;
}

/**
 * Returns the plan of {@linkcode repair} without changing anything.
 *
 * @throws {ToolError} If the directory is in use or cannot be repaired.
 * @throws {RangeError} If it is not a data directory.
 */
export async function planRepair(directory: string): Promise<RepairPlan> {
  const path = resolve(directory);
  await requireUnlocked(path);
  await using cleanup = new AsyncDisposableStack();
  const { plan } = await examine(await salvage(path, cleanup));
  return plan;
}

async function requireUnlocked(path: string): Promise<void> {
  const heldBy = await findLockHolder(path);
  if (heldBy === null) return;
  throw new ToolError(
    `Cannot repair "${path}": process ${heldBy} is using it. Stop that process first`,
  );
}

/** A group that the repair keeps, and the source to copy it from. */
interface KeptGroup {
  readonly source: GroupSource;
  /** The newest known configuration, even if the entry that held it is lost. */
  readonly newest: AppliedConf;
  readonly saved: SavedGroup;
  readonly isOnlyMember: boolean;
}

/** A plan and the open log to copy from. */
interface Examination {
  readonly plan: RepairPlan;
  readonly log: Salvage;
  readonly kept: readonly KeptGroup[];
  readonly catalog: GroupNames;
  /** Includes the groups that are known to have ended. */
  readonly fenced: ReadonlySet<GroupId>;
  /** Members of the lost groups, if their ids are known. */
  readonly lost: readonly Pick<StoredGroup, "group" | "id">[];
}

async function examine(log: Salvage): Promise<Examination> {
  const { dropped, traces, verification } = log;
  const path = verification.directory;
  const kept = log.groups.flatMap((source) => {
    const trace = traces.get(source.stored.group);
    return trace ? keptGroup(source, trace) : [];
  });
  // Damage in data that is no longer required needs no repair.
  const isNeeded = dropped.length > 0;
  const isEmpty = kept.every(({ saved: { group, lastIndex } }) =>
    group === TOMBSTONE_GROUP || lastIndex === 0
  );
  if (isNeeded && isEmpty) {
    throw new ToolError(
      `Cannot repair "${path}": it has no usable data: ${dropped[0]?.why}`,
    );
  }
  const groups = kept.map(({ saved }) => saved);
  const lostGroups = verification.groups.filter((group) =>
    isNeeded && !groups.some((saved) => saved.group === group)
  );
  const lost = [];
  const unprotectedGroups = [];
  for (const group of lostGroups) {
    if (group === TOMBSTONE_GROUP) continue;
    const id = findMemberId(traces.get(group), log.owner);
    if (id === undefined) unprotectedGroups.push(group);
    else lost.push({ group, id });
  }
  const replays = new Map(log.replay.groups.map((one) => [one.group, one]));
  const losses = kept.flatMap(({ isOnlyMember, saved, source }) => {
    const { group, lastIndex } = saved;
    if (group === TOMBSTONE_GROUP) return [];
    const replayed = replays.get(group);
    const isTruncated = (replayed?.knownIndex ?? Infinity) > lastIndex;
    const lostFrames = isNeeded ? log.replay.countLostAfter(replayed) : 0;
    return { group, source, isOnlyMember, isTruncated, lostFrames };
  });
  const catalog = await GroupNames.ofLogs(log.groups, [...verification.groups]);
  const names = Object.fromEntries(
    catalog.listedExcept([]).map(({ group, name }) => [group, name]),
  );
  const { doubted, ended } = await planFences(losses, catalog);
  const plan = {
    directory: path,
    verification,
    isNeeded,
    dropped,
    groups,
    lostGroups,
    unprotectedGroups,
    truncatedGroups: losses.filter(({ isTruncated }) => isTruncated)
      .map(({ group }) => group),
    completeGroups: losses.filter(isComplete).map(({ group }) => group),
    fencedGroups: doubted,
    names,
  };
  const fenced = new Set([...doubted, ...ended]);
  return { plan, log, kept, lost, catalog, fenced };
}

/**
 * Returns nothing for a group that has lost all its data, or that was destroyed
 * and then created again with another member.
 */
function keptGroup(source: GroupSource, trace: GroupTrace): KeptGroup[] {
  const { stored } = source;
  const { group, id: memberId, lastIndex } = stored;
  if (lastIndex === 0 && trace.hasData) return [];
  if ((trace.id ?? memberId) !== memberId) return [];
  const own = newestConf(stored);
  const newest = withConf(trace, own).conf ?? own;
  const { conf } = newest;
  const others = allMembers(conf).filter((id) => id !== memberId);
  const isRegistered = conf.storageIds.some(({ id }) => id === memberId);
  const needsNewCluster = isRegistered || others.length > 0;
  const saved = { group, id: memberId, lastIndex, others, needsNewCluster };
  const isOnlyMember = others.length === 0 && conf.voters.includes(memberId);
  return [{ source, newest, saved, isOnlyMember }];
}

/**
 * Writes the usable data into a new log, and keeps the damaged one in a
 * subdirectory. The new log gets a new storage id, which tells the other members
 * that votes and acknowledged entries may be missing. The report is written before
 * the files are swapped.
 *
 * @throws The errors of {@linkcode planRepair}, and a {@linkcode ToolError} if no
 *   repair is needed.
 */
export async function repair(
  directory: string,
  progress?: ProgressListener,
): Promise<RepairOutcome> {
  const path = resolve(directory);
  await requireUnlocked(path);
  await using cleanup = new AsyncDisposableStack();
  let outcome!: RepairOutcome; // `announce` runs, or the replacement fails.
  await replaceDirectory(path, "repair", async () => {
    const examination = await examine(await salvage(path, cleanup));
    const { log, plan } = examination;
    if (!plan.isNeeded) {
      throw new ToolError(`Cannot repair "${path}": it needs no repair`);
    }
    return {
      deployment: log.owner.deployment,
      write: ({ storage }) => copyAll(examination, storage, progress),
      announce: async (replacement) => {
        const report = `${replacement.kept}.json`;
        outcome = { ...plan, ...replacement, report };
        const json = `${JSON.stringify(outcome, null, 2)}\n`;
        fs.writeFileSync(report, json, {
          flag: "wx",
          flush: true,
          mode: 0o600,
        });
        await nodeFileSystem().syncDirectory(dirname(report));
      },
      end: () => cleanup.disposeAsync(),
    };
  });
  return outcome;
}

async function copyAll(
  { catalog, fenced, kept, log, lost }: Examination,
  storage: Storage,
  progress: ProgressListener | undefined,
): Promise<void> {
  for (const { isOnlyMember, newest, saved, source } of kept) {
    const { group, lastIndex, id: memberId, prevTerm, termRuns } =
      source.stored;
    if (catalog.hasNeverServed(group)) continue;
    // A group that never held an election is in term 0, but entries need a term
    // of at least 1.
    const term = Math.max(1, source.stored.hardState.term);
    const last = { index: lastIndex, term };
    const rescued = catalog.isCatalog(group) ? catalog.rescueAfter(last) : [];
    const firstTerm = recoveryTerm(term, Date.now());
    const lastTerm = termRuns.at(-1)?.term ?? prevTerm;
    // The dropped entries may include the skip of an earlier recovery.
    const skipped = countSkipped(lastTerm, firstTerm);
    const skip = skipEntry(
      { index: lastIndex + rescued.length, term: firstTerm },
      catalog.countSkip(group, skipped),
    );
    // If no peer can hold the dropped entries, they are lost for good, and
    // their revisions must not be reused.
    const more = isOnlyMember ? [...rescued, skip] : [];
    if (fenced.has(group)) {
      // `force-new-cluster` counts its own skip from the term of the last entry.
      const end = { index: lastIndex, term: Math.max(1, lastTerm) };
      if (!isOnlyMember) more.push(skipEntry(end, 0));
      more.push(fenceAfter(more.at(-1) as Entry));
    }
    const hardState = {
      ...source.stored.hardState,
      term: isOnlyMember ? firstTerm : term,
    };
    const target = { storage, id: memberId, hardState, more };
    await copyGroup(source, target, progress);
    if (!saved.needsNewCluster) continue;
    // The member may have forgotten votes and entries, so it must not vote.
    // Registering it with the old storage id makes hosts refuse to start it
    // from the repaired directory.
    const registered = { id: memberId, storageId: log.owner.storageId };
    const storageIds = newest.conf.storageIds
      .filter(({ id }) => id !== memberId).concat(registered)
      .sort((a, b) => a.id - b.id);
    await storage.write([{
      group,
      entries: [],
      conf: {
        // Use an index after the end of the log, so that `force-new-cluster`
        // ignores this configuration.
        index: Math.max(newest.index, lastIndex + more.length + 1),
        conf: { ...newest.conf, storageIds },
      },
    }]);
  }
  // Members must not start again without their data (H80).
  for (const member of lost) await appendHostRecord(storage, member);
  await recordRelease(storage);
}
