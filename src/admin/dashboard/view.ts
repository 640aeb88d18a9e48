/**
 * Combines the members' reports into what the dashboard shows: the state of each
 * member, the traffic and the latest events.
 *
 * @module
 */
import { hasVote } from "../../catalog/reconcile/group_members.ts";
import { type EventLine, MAX_EVENTS, type Report } from "./report.ts";
import { type Slot, SLOT_MS, SLOTS } from "./traffic.ts";
import {
  type GroupView,
  type HealthSummary,
  type StateLabel,
  summarizeHealth,
} from "./health_summary.ts";

/** The last report of a member. */
export interface LastReport extends Report {
  /** Milliseconds since the member sent it. 0 if the member responds. */
  readonly ageMs: number;
}

/** The last reports of all members, by their ids. */
export type Reports = ReadonlyMap<number, LastReport>;

/** A member is considered down after this much silence. */
const SILENT_MS = 2_000;
/** A member that lags by more entries than this is shown as catching up. */
const MAX_LAG = 10_000;
/**
 * Number of recent slots to check for failed writes. One is not enough, because
 * several stay empty while a single client waits for a timeout.
 */
const FAILING_SLOTS = 5;

/**
 * Describes the cluster from one `observer`: the leader, or `own` if there is
 * none.
 */
export function describeCluster(
  reports: Reports,
  own: Report,
  groups: readonly GroupView[] = [],
): { readonly verdict: HealthSummary; readonly members: readonly unknown[] } {
  const [observer = own] = [...reports.values()]
    .filter(({ ageMs, role, stopped }) =>
      role === "leader" && ageMs === 0 && stopped === null
    )
    .sort((a, b) => b.term - a.term);
  const members = observer.members.map((member) =>
    describeMember(member, observer, { groups, reports })
  );
  // Without a leader in the first group, `own` is cut off from all groups.
  const known = own.leader === null ? [] : groups;
  const areWritesFailing = failsToWrite(reports, observer) ||
    isQuorumLagging(observer);
  const verdict = summarizeHealth(members, observer, known, areWritesFailing);
  return { verdict, members };
}

/** Returns true if all of the latest writes have failed. */
function failsToWrite(reports: Reports, { leader }: Report): boolean {
  // Ignore partitioned members, whose writes fail even if the cluster works.
  const together = [...reports.values()].filter((report) =>
    report.ageMs === 0 && report.leader === leader
  );
  const latest = sumSlots(together, "writes").slice(-FAILING_SLOTS)
    .findLast(({ count, failed }) => count + failed > 0);
  return latest?.count === 0;
}

/** Returns true if writes wait because too few voters store them. */
function isQuorumLagging({ commitIndex, lastIndex, members }: Report): boolean {
  const voters = members.filter(hasVote);
  const storing = voters.filter(({ lagging }) => !lagging);
  return commitIndex < lastIndex && storing.length * 2 <= voters.length;
}

function describeMember(
  member: Report["members"][number],
  observer: Report,
  { groups, reports }: {
    readonly groups: readonly GroupView[];
    readonly reports: Reports;
  },
) {
  const { address, id, lastContactMs, role: kind } = member;
  // Members know the client addresses only of connected peers, and two followers
  // may not be connected.
  const clientAddress = [observer, ...reports.values()]
    .flatMap(({ members }) => members)
    .find((one) => one.id === id && one.clientAddress)?.clientAddress ?? null;
  const last = reports.get(id);
  const report = last?.ageMs === 0 && last.stopped === null ? last : undefined;
  // A new leader does not know yet what a silent member has stored.
  const position = member.matchIndex || (report?.lastIndex ?? null);
  const behind = observer.role === "leader" && position !== null
    ? Math.max(0, observer.commitIndex - position)
    : null;
  const stopped = last?.stopped ?? null;
  // Do not blame a member for being unready in a leaderless group.
  const isLeaderless = (number: number) =>
    observer.leader === null ||
    groups.some(({ group, leader }) => group === number && leader === null);
  const unready = report?.unready && !isLeaderless(report.unready.group)
    ? report.unready
    : null;
  const responds = report !== undefined;
  const state = stopped === null
    ? classifyMember(member, observer, {
      behind,
      responds,
      isUnready: unready !== null,
      isIncompatible: report?.isIncompatible === true,
    })
    : "Down";
  const isSilent = state === "Down" || state === "Unreachable";
  return {
    id,
    address,
    clientAddress,
    kind,
    state,
    stopped,
    position,
    behind,
    unready,
    isLeader: id === observer.leader && !isSilent,
    silentMs: isSilent ? lastContactMs : null,
    /** The leader that this member follows, if it responds. */
    leader: report?.leader ?? null,
    version: report?.version ?? null,
    term: report?.term ?? null,
    snapshotBytes: report?.snapshotBytes || null,
    isQuotaShared: report?.isQuotaShared,
    stateBytes: report?.stateBytes ?? null,
    maxStateBytes: report?.maxStateBytes ?? null,
    problems: report?.problems ?? [],
    transfers: report?.transfers ?? [],
  };
}

function classifyMember(
  { id, lagging, lastContactMs, lostLog, role, state }:
    Report["members"][number],
  observer: Report,
  { responds, behind, isUnready, isIncompatible }: {
    readonly responds: boolean;
    readonly behind: number | null;
    readonly isUnready: boolean;
    readonly isIncompatible: boolean;
  },
): StateLabel {
  // Takes precedence over "Down", because a restart would not help.
  if (lostLog) return "Lost data";
  const leads = observer.role === "leader";
  const isHeard = id === observer.id ||
    lastContactMs !== null && lastContactMs < SILENT_MS;
  if (!isHeard && !responds) {
    if (role === "staging" && lastContactMs === null) return "Not started";
    // Without a leader, this member itself may be cut off.
    if (observer.leader === null) return "Unreachable";
    // A follower hears only from the leader, so it knows nothing about the
    // others.
    return leads || observer.leader === id ? "Down" : "Unknown";
  }
  // Without a leader, only voters exchange messages.
  const isCutOff = leads ||
    observer.leader === null && lastContactMs !== null && hasVote({ role }) &&
      observer.members.some((own) => own.id === observer.id && hasVote(own));
  if (isCutOff && !isHeard) return "Cut off";
  if (isIncompatible) return "Wrong release";
  return role === "staging" || state === "snapshot" ||
      (behind ?? 0) > MAX_LAG
    ? "Catching up"
    : lagging || isUnready
    ? "Not ready"
    : "Running";
}

/** The requests of one kind that all members have answered. */
export interface TrafficView {
  /** Requests per second in each time slot, oldest first. */
  readonly rate: readonly number[];
  /** Their mean duration in milliseconds; `null` without requests. */
  readonly ms: readonly (number | null)[];
  /** Failed requests per second in the last time slot. */
  readonly failed: number;
}

/** Adds up the requests of all members. */
export function sumTraffic(
  reports: Reports,
  kind: "reads" | "writes",
): TrafficView {
  const sums = sumSlots([...reports.values()], kind);
  const seconds = SLOT_MS / 1_000;
  return {
    rate: sums.map(({ count }) => count / seconds),
    ms: sums.map(({ count, totalMs }) =>
      count === 0 ? null : Number((totalMs / count).toPrecision(3))
    ),
    failed: (sums.at(-1)?.failed ?? 0) / seconds,
  };
}

/** Returns the sum of each time slot, oldest first. */
function sumSlots(
  reports: readonly LastReport[],
  kind: "reads" | "writes",
): Slot[] {
  return Array.from({ length: SLOTS }, (_, i) => {
    const sum = { count: 0, totalMs: 0, failed: 0 };
    for (const { ageMs, [kind]: slots } of reports) {
      const slot = slots[i + Math.floor(ageMs / SLOT_MS)];
      sum.count += slot?.count ?? 0;
      sum.totalMs += slot?.totalMs ?? 0;
      sum.failed += slot?.failed ?? 0;
    }
    return sum;
  });
}

/**
 * Returns the latest events, newest first. All members report a new leader or
 * configuration with the same text, so only the first of these lines counts.
 */
export function mergeEvents(reports: Reports): EventLine[] {
  const first = new Map<string, number>();
  return [...reports.values()].flatMap(({ events }) => events)
    .sort((a, b) => a.at - b.at)
    .filter(({ id, text }) => first.getOrInsert(text, id) === id)
    .slice(-MAX_EVENTS).reverse();
}
