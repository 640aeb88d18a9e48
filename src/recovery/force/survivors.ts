/**
 * Compares the data directories that survived.
 *
 * @module
 */
import { TOMBSTONE_GROUP } from "../../codec/host_records.ts";
import { newestConf, type StoredGroup } from "../../contracts/storage.ts";
import { isVoter, jointVote } from "../../core/tracker.ts";
import type { ConfState, Term } from "../../core/types.ts";
import { readHostRecords } from "../groups/copy_group.ts";
import { openPath } from "../files/database_file.ts";
import { belongsToCatalog, isIssued } from "../groups/group_names.ts";
import type { Source } from "../groups/source.ts";
import { endsWithRepairFence } from "../repair/fences.ts";
import { ToolError } from "../tool_error.ts";

/** The data of one group in one directory. */
export interface Survivor
  extends Pick<StoredGroup, "group" | "id" | "lastIndex"> {
  readonly log: Source;
  readonly stored: StoredGroup;
  /** Storage id of the directory. */
  readonly storageId: string;
  readonly lastTerm: Term;
  readonly conf: ConfState;
  /** True for a witness, which votes but has no data. */
  readonly isWitness: boolean;
  readonly isDiverged: boolean;
  /** True if a repair has fenced it. `lastIndex` and `lastTerm` ignore that. */
  readonly isInDoubt: boolean;
}

/** The surviving copies of one group. */
export interface SurvivingGroup {
  /**
   * The most up-to-date copy. Among equally new copies, a copy that has not
   * diverged is preferred, and then the chosen survivor's copy.
   */
  readonly best: Survivor;
  /** The chosen survivor's copy. */
  readonly own: Survivor | undefined;
  /** A description of the surviving members, if they can elect a leader. */
  readonly quorum: string | undefined;
}

/**
 * Opens the other survivors' data, which `cleanup` closes.
 *
 * @throws {ToolError} If a directory is in use.
 * @throws {RangeError} If a directory belongs to another deployment.
 * @throws {RaftError} If a directory cannot be opened.
 */
export async function openOthers(
  log: Source,
  paths: readonly string[] | undefined,
  cleanup: AsyncDisposableStack,
): Promise<Source[]> {
  const others: Source[] = [];
  for (const path of paths ?? []) {
    const other = cleanup.use(await openPath(path));
    requireSameDeployment(log, other);
    requireIdle(other);
    others.push(other);
  }
  return others;
}

/**
 * Finds the newest data of each group of the chosen survivor. Every host runs
 * all groups of a catalog, so these groups are included even if only another
 * survivor has them.
 *
 * @throws {ToolError} If two directories are from different clusters.
 */
export async function compareSurvivors(
  log: Source,
  others: readonly Source[],
): Promise<SurvivingGroup[]> {
  const all = await Promise.all([log, ...others].map(listSurvivors));
  const byGroup = Map.groupBy(all.flat(), ({ group }) => group);
  const hasCatalog = [...byGroup.keys()].some(isIssued);
  return [...byGroup].sort(([a], [b]) => a - b).flatMap(([group, copies]) => {
    const own = copies.find((copy) => copy.log === log);
    if (!own && !(hasCatalog && belongsToCatalog(group))) return [];
    // A witness has no data, so never choose another survivor's witness, even
    // if the chosen survivor's copy is empty.
    const candidates = copies.filter((copy) => copy === own || !copy.isWitness);
    if (candidates.length === 0) return [];
    requireSameCluster(copies);
    const best = candidates.reduce((a, b) =>
      a.isWitness || isBetter(b, a) ? b : a
    );
    return { best, own, quorum: describeQuorum(copies) };
  });
}

async function listSurvivors(log: Source): Promise<Survivor[]> {
  const records = (await readHostRecords(log)).filter((record) =>
    "divergence" in record
  );
  const { opened, owner: { storageId } } = log;
  // The new cluster does not need the list of destroyed members.
  const groups = opened.groups.filter(({ group }) => group !== TOMBSTONE_GROUP);
  const survivors = [];
  for (const stored of groups) {
    const { group, id, prevTerm, termRuns } = stored;
    const isInDoubt = await endsWithRepairFence({
      storage: log.storage,
      stored,
    });
    const lastIndex = stored.lastIndex - (isInDoubt ? 2 : 0);
    const { conf } = newestConf(stored);
    const lastTerm =
      termRuns.findLast(({ firstIndex }) => firstIndex <= lastIndex)?.term ??
        prevTerm;
    const isWitness = conf.witnesses.includes(id) ||
      conf.removed.includes(id) && await hasEmptySnapshot(log, stored);
    const last = records.findLast((record) => record.group === group)
      ?.divergence;
    const isDiverged = Boolean(last?.message) && !last?.isLogConflict;
    const data = { log, stored, storageId, lastTerm, lastIndex, isInDoubt };
    survivors.push({ ...data, group, id, conf, isWitness, isDiverged });
  }
  return survivors;
}

/** A removed witness has left the configuration, so only its snapshot shows its role. */
async function hasEmptySnapshot(
  { storage }: Source,
  { group }: StoredGroup,
): Promise<boolean> {
  const reader = await storage.snapshotReader(group);
  reader?.release?.();
  return reader?.bytes === 0;
}

export function requireIdle({ directory, heldBy }: Source): void {
  if (heldBy === null) return;
  throw new ToolError(
    `Cannot force a new cluster: process ${heldBy} is using "${directory}". Stop that process first`,
  );
}

function requireSameDeployment(log: Source, other: Source): void {
  const [wanted, found] = [log.owner.deployment, other.owner.deployment];
  if (wanted === found) return;
  throw new RangeError(
    `Cannot compare "${log.directory}" with "${other.directory}": they belong to deployments "${wanted}" and "${found}"`,
  );
}

/** Terms and indexes of separately bootstrapped groups are not comparable. */
function requireSameCluster(copies: readonly Survivor[]): void {
  const [one, ...rest] = copies.filter(({ conf }) => conf.voters.length > 0);
  const other = rest.find(({ conf }) => conf.clusterId !== one?.conf.clusterId);
  if (one === undefined || other === undefined) return;
  throw new ToolError(
    `Cannot compare "${one.log.directory}" with "${other.log.directory}": their group ${one.group} belongs to different clusters`,
  );
}

/**
 * Prefers the newer log, even if its state has diverged, because choosing an
 * older log would lose writes.
 */
function isBetter(a: Survivor, b: Survivor): boolean {
  const rank = ({ isDiverged, isInDoubt }: Survivor) =>
    isDiverged ? 0 : isInDoubt ? 1 : 2;
  return isAhead(a, b) || !isAhead(b, a) && rank(a) > rank(b);
}

/** Returns true if the log of `a` is more up-to-date (thesis §3.6.1). */
function isAhead(a: Survivor, b: Survivor): boolean {
  return a.lastTerm > b.lastTerm ||
    a.lastTerm === b.lastTerm && a.lastIndex > b.lastIndex;
}

/**
 * Describes the survivors if they can elect a leader, so that the group can
 * start without data loss. A repaired directory does not count, because the
 * group refuses its new storage id.
 */
function describeQuorum(group: readonly Survivor[]): string | undefined {
  const newest = group.reduce((a, b) =>
    b.conf.version > a.conf.version ? b : a
  );
  const { conf } = newest;
  const registered = new Map(
    conf.storageIds.map((member) => [member.id, member.storageId]),
  );
  const usable = group.filter(({ storageId, id }) =>
    (registered.get(id) ?? storageId) === storageId
  );
  // A witness never leads, yet denies its vote to members that are behind it,
  // so even a quorum may be unable to elect a leader.
  const canWin = (candidate: Survivor) => {
    if (candidate.isWitness || !isVoter(conf, candidate.id)) return false;
    const granting = usable.filter((voter) => !isAhead(voter, candidate));
    const ids = new Set(granting.map(({ id }) => id));
    const { voters, votersOutgoing } = conf;
    return jointVote(voters, votersOutgoing, (id) => ids.has(id)) === "won";
  };
  if (!usable.some(canWin)) return undefined;
  const members = [...new Set(usable.map(({ id }) => id))].sort((a, b) => a - b)
    .join(", ");
  const voters = conf.voters.join(", ");
  return `group ${newest.group} still has a quorum (voters: ${voters}; survivors: ${members})`;
}
