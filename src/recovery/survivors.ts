/**
 * Compares the data directories that survived.
 *
 * @module
 */
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import { newestConf, type StoredGroup } from "../contracts/storage.ts";
import { isVoter, jointVote } from "../core/tracker.ts";
import type { ConfState, GroupId, Term } from "../core/types.ts";
import { openPath } from "./database_file.ts";
import type { Source } from "./source.ts";
import { ToolError } from "./tool_error.ts";

/** The data of one group in one directory. */
interface Survivor extends Pick<StoredGroup, "group" | "id" | "lastIndex"> {
  readonly directory: string;
  /** Storage id of the directory. */
  readonly storageId: string;
  readonly lastTerm: Term;
  readonly conf: ConfState;
  /** True for a witness, which votes but has no data. */
  readonly isWitness: boolean;
}

/**
 * Refuses to create a new cluster if another directory has newer data. Also
 * refuses if the members in all directories together can elect a leader, because
 * the group can then start normally.
 *
 * @param only The only group to check. Its program cannot start normally,
 * because another group is lost.
 * @throws {ToolError} If one of these reasons applies, or a directory is in use.
 * @throws {RangeError} If a directory belongs to another deployment.
 * @throws {RaftError} If a directory cannot be opened.
 */
export async function refuseIfBetterSurvivor(
  log: Source,
  others: readonly string[],
  only?: GroupId,
): Promise<void> {
  const survivorsIn = (log: Source) =>
    listSurvivors(log).filter(({ group }) => group === (only ?? group));
  const own = survivorsIn(log);
  const all = [...own];
  for (const directory of others) {
    const other = await openPath(directory);
    try {
      requireSameDeployment(log, other);
      requireIdle(other);
      all.push(...survivorsIn(other));
    } finally {
      await other.storage.close();
    }
  }
  const membersOf = ({ group }: Survivor) =>
    all.filter((survivor) => survivor.group === group);
  const reasonFor = (survivor: Survivor) =>
    membersOf(survivor).map((other) => newerData(survivor, other))
      .find((reason) => reason !== undefined);
  const reason = own.map(reasonFor).find((reason) => reason !== undefined);
  const outdated = new Set(
    all.filter((survivor) =>
      survivor.isWitness || reasonFor(survivor) !== undefined
    )
      .map((survivor) => survivor.directory),
  );
  const isAnyBest = all.some((survivor) => !outdated.has(survivor.directory));
  if (only === undefined && (reason === undefined || !isAnyBest)) {
    for (const survivor of own) refuseQuorum(membersOf(survivor));
  }
  if (reason === undefined) return;
  const advice = isAnyBest
    ? ""
    : ". No directory has the newest data of all groups. Recover each group from its best directory, without --other";
  throw new ToolError(
    `Cannot force a new cluster from "${log.directory}": ${reason}${advice}`,
  );
}

function listSurvivors(
  { directory, opened, owner: { storageId } }: Source,
): Survivor[] {
  // The new cluster does not need the list of destroyed members.
  const groups = opened.groups.filter(({ group }) => group !== TOMBSTONE_GROUP);
  return groups.map((stored: StoredGroup) => {
    const { group, lastIndex, id, prevTerm, termRuns } = stored;
    const { conf } = newestConf(stored);
    const lastTerm = termRuns.at(-1)?.term ?? prevTerm;
    const isWitness = conf.witnesses.includes(id);
    const log = { directory, storageId, lastTerm, lastIndex };
    return { ...log, group, id, conf, isWitness };
  });
}

export function requireIdle({ directory, heldBy }: Source): void {
  if (heldBy === null) return;
  throw new ToolError(
    `Cannot force a new cluster: process ${heldBy} is using "${directory}", stop it first`,
  );
}

function requireSameDeployment(log: Source, other: Source): void {
  const [wanted, found] = [log.owner.deployment, other.owner.deployment];
  if (wanted === found) return;
  throw new RangeError(
    `Cannot compare "${log.directory}" with "${other.directory}": they belong to deployments "${wanted}" and "${found}"`,
  );
}

/**
 * Returns the reason why `other` has newer data than `own`: its log is more
 * up-to-date (thesis §3.6.1), or its configuration has removed the member `own`.
 */
function newerData(own: Survivor, other: Survivor): string | undefined {
  if (other.directory === own.directory || other.isWitness) return undefined;
  const newer = `"${other.directory}" has newer data of group ${own.group}`;
  if (isAhead(other, own)) {
    return `${newer}: its log ends at entry ${other.lastIndex} of term ${other.lastTerm}, this one at entry ${own.lastIndex} of term ${own.lastTerm}`;
  }
  return other.conf.removed.includes(own.id)
    ? `${newer}: version ${other.conf.version} of its configuration removed member ${own.id}`
    : undefined;
}

/** Returns true if the log of `a` is more up-to-date (thesis §3.6.1). */
function isAhead(a: Survivor, b: Survivor): boolean {
  return a.lastTerm > b.lastTerm ||
    a.lastTerm === b.lastTerm && a.lastIndex > b.lastIndex;
}

/**
 * Checks that the survivors cannot elect a leader. Otherwise, the group can
 * start without data loss. A repaired directory does not count, because the
 * group refuses its new storage id.
 *
 * @throws {ToolError} If the survivors can elect a leader.
 */
function refuseQuorum(group: readonly Survivor[]): void {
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
  if (!usable.some(canWin)) return;
  const members = new Set(usable.map(({ id }) => id));
  throw new ToolError(
    `Cannot force a new cluster: members ${
      [...members].sort((a, b) => a - b).join(", ")
    } of group ${newest.group} are a quorum of ${
      conf.voters.join(", ")
    }, start them without this command`,
  );
}
