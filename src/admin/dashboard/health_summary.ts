/**
 * Describes the health of the cluster in plain words, and what an operator can
 * do. The reader may know nothing of Raft.
 *
 * @module
 */
import { hasVote } from "../../catalog/reconcile/group_members.ts";
import type { NamedGroup } from "../../util/describe_groups.ts";
import { nameGroup } from "../../util/group_selector.ts";
import { nameMembers } from "../../util/wording.ts";
import type { Report } from "./report.ts";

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

/** What a dashboard shows of a group. */
export interface GroupView extends NamedGroup {
  readonly leader: number | null;
}

export type StateLabel =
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

/** What the summary needs to know about a member. */
interface MemberHealth {
  readonly id: number;
  readonly kind: Report["members"][number]["role"];
  readonly state: StateLabel;
  readonly isLeader: boolean;
  /** The leader that this member follows, if it responds. */
  readonly leader: number | null;
  readonly stopped: Report["stopped"];
  readonly unready: Report["unready"];
  readonly problems: readonly string[];
}

/** Problems, and what to do about them. */
interface Diagnosis {
  readonly found: string[];
  readonly advice: string[];
}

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

/** Says whether writes work, from what `observer` knows about the members. */
export function summarizeHealth(
  members: readonly MemberHealth[],
  observer: Report,
  groups: readonly GroupView[],
  areWritesFailing: boolean,
): HealthSummary {
  if (members.length === 0) return describeNewcomer(observer);
  const { advice, found } = findOutages(members);
  checkReleases(members, { found, advice });
  const problems = listProblems(members);
  const voters = members.filter(({ kind }) => hasVote({ role: kind }));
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
        nameMembers(unknown)
      }.`,
    );
  }
  if (areWritesFailing) {
    advice.push("Check the disks of the members and the network between them.");
    const title = `${formatList(["Writes fail", ...found])}.`;
    return { health: "bad", title, advice, pages, reasons: observer.reasons };
  }
  advice.push(...listLearners(members));
  const { length } = members;
  return {
    health: found.length + unknown.length === 0 ? "good" : "warning",
    title: found.length > 0
      ? `Writes work, but ${formatList(found)}.`
      : unknown.length > 0
      ? `Writes work. The state of ${nameMembers(unknown)} is unknown.`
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

/** Describes the members that do not count for the quorum. */
function findOutages(members: readonly MemberHealth[]): Diagnosis {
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
      `${nameMembers(ids)} ${ids.length === 1 ? "is" : "are"} ${what}`,
    );
    advice.push(todo.replaceAll("$", nameMembers(ids)));
  }
  return { found, advice };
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
  voters: readonly MemberHealth[],
  { leader, id: self, reasons }: Report,
  needed: number,
  { advice, found }: Diagnosis,
): HealthSummary {
  const health = "bad";
  const apart = voters.filter((member) =>
    member.state === "Unreachable" || member.leader !== null
  ).map(({ id }) => id);
  if (leader === null && apart.length >= needed) {
    const names = nameMembers(apart);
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
  members: readonly MemberHealth[],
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
  members: readonly MemberHealth[],
  { advice, found }: Diagnosis,
): void {
  const ids = idsIn(members, "Wrong release");
  if (ids.length === 0) return;
  const names = nameMembers(ids);
  found.push(`${names} cannot use the stored data`);
  advice.push(
    `Deploy a compatible release on ${names}.`,
  );
}

/** Reports members that are running, but not ready. */
function checkReadiness(
  members: readonly MemberHealth[],
  { advice, found }: Diagnosis,
): void {
  for (const state of ["Catching up", "Not ready"] as const) {
    const ids = idsIn(members, state);
    if (ids.length === 0) continue;
    const [are, have] = ids.length === 1 ? ["is", "has"] : ["are", "have"];
    found.push(`${nameMembers(ids)} ${are} ${state.toLowerCase()}`);
    advice.push(
      `Do not stop any other member until ${
        nameMembers(ids)
      } ${have} caught up.`,
    );
    if (state === "Not ready") {
      advice.push(
        `If this lasts, check the disk and the load of ${nameMembers(ids)}.`,
      );
    }
    for (const { id, unready } of members) {
      if (!ids.includes(id) || !unready?.reasons.length) continue;
      const { group, name = group, reasons } = unready;
      advice.push(
        `Member ${id} says about ${nameGroup(name)}: ${reasons.join("; ")}.`,
      );
    }
  }
}

/** Lists each problem once, with the members that report it. */
function listProblems(members: readonly MemberHealth[]): string[] {
  const texts = new Set(members.flatMap(({ problems }) => problems));
  return [...texts].map((text) => {
    const affected = members.filter(({ problems }) => problems.includes(text));
    return `On ${nameMembers(affected.map(({ id }) => id))}: ${text}.`;
  });
}

/** Lists all learners, because nothing records which were meant to vote. */
function listLearners(members: readonly MemberHealth[]): string[] {
  return members.filter(({ kind }) => kind === "learner").map(({ id }) =>
    `Member ${id} is a learner, so it does not vote. If it should, promote it under "Change member ${id}".`
  );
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
      length === 1 && first !== undefined
        ? `${nameGroup(first.name ?? first.group)} has no leader`
        : `${length} groups have no leader`,
    );
    advice.push(
      "Wait a few seconds for the leader. Until then, writes to the group fail.",
    );
  }
}

function idsIn(members: readonly MemberHealth[], state: StateLabel): number[] {
  return members.filter((member) => member.state === state)
    .map(({ id }) => id);
}

/** Joins texts as in a sentence: "a, b and c". */
function formatList(texts: readonly string[]): string {
  // Created on demand, because the first instance would add 20 ms to startup.
  return new Intl.ListFormat("en-GB").format(texts);
}
