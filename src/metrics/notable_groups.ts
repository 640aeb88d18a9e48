/**
 * Chooses the groups that get time series of their own. A host can have
 * thousands of groups, and each needs about 30 series.
 *
 * @module
 */
import type { Problem } from "../contracts/problems.ts";
import type { GroupStatus } from "../contracts/status.ts";
import { sizeOf } from "../contracts/host_metrics.ts";

const MAX_GROUPS = 100;
/**
 * Number of groups that each ranking selects. The rankings are independent, so
 * that a widespread fault cannot hide another fault.
 */
const TOP_COUNT = 8;
/** Even a healthy follower may be this many entries behind under load. */
const NORMAL_LAG = 1_000;

/** What a scrape has found out about a group. */
export interface Candidate {
  readonly status: GroupStatus;
  readonly problems: readonly Problem[];
  /** How fast the commit index and the term have recently grown. */
  readonly commitRate: number;
  readonly termRate: number;
}

/** Scores a group. Only groups with a positive or true score are ranked. */
type Ranking = (group: Candidate) => number | boolean;

/** Each alert on a metric with a `group` label needs a ranking here. */
const RANKINGS: readonly Ranking[] = [
  ({ status }) => status.leader === null,
  ({ status }) => !status.ready && !status.fenced,
  ({ status }) => status.members.some(({ lostLog }) => lostLog),
  // A lagging follower may report that it has no leader. Only the time series
  // from the leader's host show that the group has one.
  ({ status }) =>
    status.members.some(({ id, lagging, state }) =>
      id !== status.id && (lagging || state !== null && state !== "replicate")
    ),
  ({ status: { lastIndex, members } }) =>
    lastIndex - NORMAL_LAG -
    Math.min(...members.map(({ matchIndex }) => matchIndex ?? lastIndex)),
  ({ status }) => (status.stateBytes ?? 0) / (status.maxStateBytes ?? Infinity),
  ({ status }) => sizeOf(status),
  ({ problems }) => problems.length,
  ({ commitRate }) => commitRate,
  ({ termRate }) => termRate,
];

/**
 * Returns the top groups of each ranking, in their given order. The earliest
 * groups win ties and fill the remaining places, which keeps the choice stable.
 */
export function chooseNotable<T extends Candidate>(groups: readonly T[]): T[] {
  const chosen = new Set(RANKINGS.flatMap((rank) => findTop(groups, rank)));
  for (const group of groups) {
    if (chosen.size < MAX_GROUPS) chosen.add(group);
  }
  return groups.filter((group) => chosen.has(group));
}

function findTop<T extends Candidate>(
  groups: readonly T[],
  rank: Ranking,
): T[] {
  const top: { group: T; score: number }[] = [];
  for (const group of groups) {
    const score = Number(rank(group));
    if (score > (top[TOP_COUNT - 1]?.score ?? 0)) {
      top.push({ group, score });
      top.sort((a, b) => b.score - a.score).splice(TOP_COUNT);
    }
  }
  return top.map(({ group }) => group);
}
