/**
 * Describes the state of the cluster in plain words, and what an operator can
 * do. The reader may know nothing of Raft.
 *
 * @module
 */
import { type EventLine, MAX_EVENTS, type Report } from "./report.ts";
import { type Slot, SLOT_MS, SLOTS } from "./traffic.ts";

/** The health summary at the top of the dashboard. */
export interface HealthSummary {
  readonly health: "good" | "warning" | "bad";
  /** Says whether writes work and, if not, why. */
  readonly title: string;
  /** What to do. */
  readonly advice: readonly string[];
  /** Members whose dashboards may know more. */
  readonly pages: readonly number[];
  /** Why the group does not serve, in technical terms. */
  readonly reasons: readonly string[];
}

/** The last report of a member. */
export interface LastReport extends Report {
  /** Milliseconds since the member sent it. 0 if the member responds. */
  readonly ageMs: number;
}

/** The last reports of all members, by their ids. */
export type Reports = ReadonlyMap<number, LastReport>;

/** What a dashboard shows of a group. */
export interface GroupView {
  readonly group: number;
  readonly name?: string | undefined;
  readonly leader: number | null;
}

type StateLabel =
  | "Running"
  | "Catching up"
  | "Not ready"
  | "Wrong release"
  | "Unknown"
  | "Cut off"
  | "Lost data"
  | "Not started"
  | "Unreachable"
  | "Down";
type MemberRow = ReturnType<typeof describeMember>;

/** Problems, and what to do about them. */
interface Diagnosis {
  readonly found: string[];
  readonly advice: string[];
}

/** A member is considered down after this much silence. */
const SILENT_MS = 2_000;
/** A member that lags by more entries than this is shown as catching up. */
const MAX_LAG = 10_000;
/**
 * Number of recent slots to check for failed writes. One is not enough, because
 * several stay empty while a single client waits for a timeout.
 */
const FAILING_SLOTS = 5;

const RESTART =
  "Restart $ with the same command as before. If that fails, read the log of $.";
/**
 * For each state of members: the problem, and what to do. `$` stands for the
 * names of the members.
 */
const PROBLEMS: readonly (readonly [StateLabel, string, string])[] = [
  ["Down", "down", RESTART],
  ["Unreachable", "unreachable", RESTART],
  ["Not started", "not started yet", "Start $, or remove it."],
  [
    "Cut off",
    "cut off",
    "Check the network between $ and the other members.",
  ],
  [
    "Lost data",
    "missing part of the data",
    "Replace $: remove it, and add a new member with an empty disk.",
  ],
];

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
  const voters = members.filter(({ role }) => isVoter(role));
  const storing = voters.filter(({ lagging }) => !lagging);
  return commitIndex < lastIndex && storing.length * 2 <= voters.length;
}

/**
 * Searches all reports for a member's client address. Members know it only for
 * connected peers, and two followers may not be connected.
 */
function findClientAddress(
  id: number,
  reports: readonly Report[],
): string | null {
  for (const { members } of reports) {
    const found = members.find((member) => member.id === id)?.clientAddress;
    if (found) return found;
  }
  return null;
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
  const clientAddress = findClientAddress(id, [observer, ...reports.values()]);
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
    observer.leader === null && lastContactMs !== null && isVoter(role) &&
      observer.members.some((own) =>
        own.id === observer.id && isVoter(own.role)
      );
  if (isCutOff && !isHeard) return "Cut off";
  if (isIncompatible) return "Wrong release";
  return role === "staging" || state === "snapshot" ||
      (behind ?? 0) > MAX_LAG
    ? "Catching up"
    : lagging || isUnready
    ? "Not ready"
    : "Running";
}

function isVoter(role: Report["members"][number]["role"]): boolean {
  return role === "voter" || role === "witness";
}

/** Describes the members that do not count for the quorum. */
function findOutages(members: readonly MemberRow[]): Diagnosis {
  const found: string[] = [];
  const advice = members.flatMap(({ id, stopped }) =>
    stopped === null
      ? []
      : [`Member ${id} stopped: ${stopped}. Solve this problem first.`]
  );
  for (const [state, what, todo] of PROBLEMS) {
    const ids = idsIn(members, state);
    if (ids.length === 0) continue;
    found.push(
      `${formatMembers(ids)} ${ids.length === 1 ? "is" : "are"} ${what}`,
    );
    advice.push(todo.replaceAll("$", formatMembers(ids)));
  }
  return { found, advice };
}

function summarizeHealth(
  members: readonly MemberRow[],
  observer: Report,
  groups: readonly GroupView[],
  areWritesFailing: boolean,
): HealthSummary {
  if (members.length === 0) return describeNewcomer(observer);
  const { advice, found } = findOutages(members);
  checkReleases(members, { found, advice });
  const problems = listProblems(members);
  const voters = members.filter(({ kind }) => isVoter(kind));
  const needed = Math.floor(voters.length / 2) + 1;
  const lost = PROBLEMS.flatMap(([state]) => idsIn(voters, state));
  /** Number of voters that may fail before writes stop. */
  const spare = voters.length - lost.length - needed;
  // A follower may be unable to serve although the cluster works.
  const isServing = observer.role === "leader"
    ? observer.serving
    : members.some(({ isLeader }) => isLeader);
  if (!isServing) {
    const summary = spare < 0
      ? describeLostQuorum(voters, observer, needed, { found, advice })
      : describeElection(members, observer, advice);
    return { ...summary, advice: [...summary.advice, ...problems] };
  }
  if (lost.length > 0 && spare === 0) {
    advice.push("Until then, writes stop if one more member fails.");
  }
  checkReadiness(members, { found, advice });
  checkGroups(groups, { found, advice });
  advice.push(...problems);
  if (problems.length === 1) found.push("1 problem needs attention");
  if (problems.length > 1) {
    found.push(`${problems.length} problems need attention`);
  }
  const unknown = idsIn(members, "Unknown");
  const pages = unknown.length === 0 || observer.leader === null
    ? []
    : [observer.leader];
  for (const id of pages) {
    advice.push(
      `Open the page of member ${id}, the leader. It shows the state of ${
        formatMembers(unknown)
      }.`,
    );
  }
  if (areWritesFailing) {
    advice.push("Check the disks of the members and the network between them.");
    const title = `${formatList(["Writes fail", ...found])}.`;
    return { health: "bad", title, advice, pages, reasons: observer.reasons };
  }
  const { length } = members;
  return {
    health: found.length + unknown.length === 0 ? "good" : "warning",
    title: found.length > 0
      ? `Writes work, but ${formatList(found)}.`
      : unknown.length > 0
      ? `Writes work. The state of ${formatMembers(unknown)} is unknown.`
      : length === 1
      ? "Writes work. The only member is running."
      : `Writes work. All ${length} members are running.`,
    advice: advice.length === 0 ? ["Nothing to do."] : advice,
    pages,
    reasons: [],
  };
}

/** Describes a host without a member, for example while it waits for its id. */
export function describeAbsence(reason: string): HealthSummary {
  const title = "This server is not a member of the cluster yet.";
  return { health: "warning", title, advice: [reason], pages: [], reasons: [] };
}

/** Describes a joining member that has not received the configuration yet. */
function describeNewcomer({ id, reasons }: Report): HealthSummary {
  return {
    health: "warning",
    title: `Member ${id} has not joined the cluster yet.`,
    advice: [
      `If nobody has added member ${id} yet, add it on the page of another member.`,
      "Wait until it has received all data.",
    ],
    pages: [],
    reasons,
  };
}

/** Describes a cluster in which the observer cannot reach a quorum. */
function describeLostQuorum(
  voters: readonly MemberRow[],
  { leader, id: self, reasons }: Report,
  needed: number,
  { advice, found }: Diagnosis,
): HealthSummary {
  const health = "bad";
  const apart = voters.filter((member) =>
    member.state === "Unreachable" || member.leader !== null
  ).map(({ id }) => id);
  if (leader === null && apart.length >= needed) {
    const names = formatMembers(apart);
    const [are, them] = apart.length === 1 ? ["is", "it"] : ["are", "them"];
    const title =
      `Writes do not work here: member ${self} cannot reach ${names}.`;
    const open =
      `Open the page of another member. If writes work there, check the network of member ${self}.`;
    const restart =
      `If no other page opens, ${names} ${are} probably down. Then restart ${them} with the same command as before.`;
    return { health, title, advice: [open, restart], pages: apart, reasons };
  }
  const title = `Writes do not work: ${formatList(found)}.`;
  const rule = `Writes need ${needed} of ${voters.length} members.`;
  return { health, title, advice: [...advice, rule], pages: [], reasons };
}

/** Describes a cluster with a quorum, but without a leader that serves. */
function describeElection(
  members: readonly MemberRow[],
  { reasons }: Report,
  advice: readonly string[],
): HealthSummary {
  if (
    members.some(({ isLeader, state }) => isLeader && state === "Wrong release")
  ) {
    const title = "Writes may fail: the leader cannot use the stored data.";
    return { health: "bad", title, advice, pages: [], reasons };
  }
  const title = members.some(({ isLeader }) => isLeader)
    ? "Writes wait: the leader is not ready yet."
    : "Writes wait: the members are choosing a new leader.";
  const wait =
    "Wait a few seconds. If this does not end, check the network between the members.";
  const all = [wait, ...advice];
  return { health: "bad", title, advice: all, pages: [], reasons };
}

/** Reports voters that cannot serve until they run a different release. */
function checkReleases(
  members: readonly MemberRow[],
  { advice, found }: Diagnosis,
): void {
  const ids = idsIn(members, "Wrong release");
  if (ids.length === 0) return;
  const names = formatMembers(ids);
  found.push(`${names} cannot use the stored data`);
  advice.push(
    `Deploy a compatible release on ${names}.`,
  );
}

/** Reports members that are running, but not ready. */
function checkReadiness(
  members: readonly MemberRow[],
  { advice, found }: Diagnosis,
): void {
  for (const state of ["Catching up", "Not ready"] as const) {
    const ids = idsIn(members, state);
    if (ids.length === 0) continue;
    const [are, have] = ids.length === 1 ? ["is", "has"] : ["are", "have"];
    found.push(`${formatMembers(ids)} ${are} ${state.toLowerCase()}`);
    advice.push(
      `Do not stop any other member until ${
        formatMembers(ids)
      } ${have} caught up.`,
    );
    if (state === "Not ready") {
      advice.push(
        `If this lasts, check the disk and the load of ${formatMembers(ids)}.`,
      );
    }
    for (const { id, unready } of members) {
      if (!ids.includes(id) || !unready?.reasons.length) continue;
      const { group, name = group, reasons } = unready;
      advice.push(
        `Member ${id} says about group ${name}: ${reasons.join("; ")}.`,
      );
    }
  }
}

/** Lists each problem once, with the members that report it. */
function listProblems(members: readonly MemberRow[]): string[] {
  const texts = new Set(members.flatMap(({ problems }) => problems));
  return [...texts].map((text) => {
    const affected = members.filter(({ problems }) => problems.includes(text));
    return `On ${formatMembers(affected.map(({ id }) => id))}: ${text}.`;
  });
}

/** Reports the groups that have no leader. */
function checkGroups(
  groups: readonly GroupView[],
  { advice, found }: Diagnosis,
): void {
  const waiting = groups.filter((group) => group.leader === null);
  if (waiting.length > 0) {
    const { length, 0: first } = waiting;
    found.push(
      length === 1
        ? `group ${first?.name ?? first?.group} has no leader`
        : `${length} groups have no leader`,
    );
    advice.push(
      "Wait a few seconds for the leader. Until then, writes to the group fail.",
    );
  }
}

function idsIn(members: readonly MemberRow[], state: StateLabel): number[] {
  return members.filter((member) => member.state === state)
    .map(({ id }) => id);
}

function formatMembers(ids: readonly number[]): string {
  return `member${ids.length === 1 ? "" : "s"} ${formatList(ids.map(String))}`;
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
    .filter(({ id, text }) => {
      if (!first.has(text)) first.set(text, id);
      return first.get(text) === id;
    })
    .slice(-MAX_EVENTS).reverse();
}

/** Joins texts as in a sentence: "a, b and c". */
function formatList(texts: readonly string[]): string {
  // Created on demand, because the first instance would add 20 ms to startup.
  return new Intl.ListFormat("en-GB").format(texts);
}
