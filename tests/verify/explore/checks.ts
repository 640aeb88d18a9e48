/**
 * Checks the properties that must hold in every state. The checks do not use
 * the functions of the core, but simple implementations of their own.
 *
 * @module
 */
import type { ConfState, MemberId, Term } from "../../../src/core/mod.ts";
import { describeEntry } from "./actions.ts";
import { entriesOf } from "./canonical.ts";
import type { Decision, Member } from "./member.ts";
import { Violation } from "./violation.ts";

/**
 * The data that the checks use. Log entries are strings from `describeEntry`.
 */
export interface Facts {
  /** Two objects have the same id if all their other fields are equal. */
  readonly id: number;
  readonly member: MemberId;
  /** The entries in memory. */
  readonly log: readonly string[];
  /** The entries on disk. */
  readonly durable: readonly string[];
  /** The member's commit index. A restart may decrease it. */
  readonly commit: number;
  /** All entries that were committed on this member, from index 1 on. */
  readonly decided: readonly string[];
  readonly term: Term;
  readonly leads: boolean;
  /** All terms in which the member was leader. */
  readonly led: readonly Term[];
  readonly decision: Decision | undefined;
}

/** Returns the data of a member for the checks. */
export function collectFacts(member: Member): Omit<Facts, "id"> {
  const { id, node, raft, entries, decided, led, decision } = member;
  return {
    member: id,
    log: entriesOf(raft).map(describeEntry),
    durable: entries.map(describeEntry),
    commit: node.commitIndex,
    decided: [...decided],
    term: node.term,
    leads: node.role === "leader",
    led: [...led],
    decision,
  };
}

/** Checks one member on its own. */
export function checkMember(facts: Omit<Facts, "id">): void {
  const { member, decided, log, commit } = facts;
  for (let i = 0; i < commit; i++) {
    if (log[i] === decided[i]) continue;
    throw new Violation(
      `Committed entries changed: member ${member} has ${log[i]} at ${
        i + 1
      }, but committed ${decided[i]}`,
    );
  }
}

/** Checks all members together. */
export function checkAll(members: readonly Facts[]): void {
  for (const [i, a] of members.entries()) {
    for (const b of members.slice(i + 1)) {
      checkElections(a, b);
      checkMatching(a, b);
      checkDecided(a, b);
    }
    for (const b of members) checkCompleteness(a, b);
    checkDecision(a, members);
  }
}

/** Checks that there is at most one leader per term (thesis §3.4). */
function checkElections(a: Facts, b: Facts): void {
  for (const term of a.led) {
    if (!b.led.includes(term)) continue;
    throw new Violation(
      `Election safety: members ${a.member} and ${b.member} both led term ${term}`,
    );
  }
}

/**
 * Checks that logs with an equal entry are equal up to that entry (thesis
 * §3.5).
 */
function checkMatching(a: Facts, b: Facts): void {
  const shorter = Math.min(a.log.length, b.log.length);
  let differs = 0;
  for (let i = 0; i < shorter; i++) {
    if (a.log[i] !== b.log[i]) {
      differs ||= i + 1;
      if (termOf(a.log[i]) !== termOf(b.log[i])) continue;
    } else if (differs === 0) continue;
    throw new Violation(
      `Log matching: members ${a.member} and ${b.member} have [${a.log.join()}] and [${b.log.join()}]`,
    );
  }
}

/**
 * Checks that members have not committed different entries at one index (thesis
 * §3.6.3).
 */
function checkDecided(a: Facts, b: Facts): void {
  const shorter = Math.min(a.decided.length, b.decided.length);
  for (let i = 0; i < shorter; i++) {
    const [left, right] = [a.decided[i], b.decided[i]];
    if (left === right) continue;
    throw new Violation(
      `State machine safety: at index ${
        i + 1
      } member ${a.member} committed ${left}, member ${b.member} ${right}`,
    );
  }
}

/**
 * Checks that a leader has every entry that a member in the same or an earlier
 * term has committed (thesis §3.6.3).
 */
function checkCompleteness(leader: Facts, other: Facts): void {
  if (!leader.leads || other.term > leader.term) return;
  for (const [i, entry] of other.decided.entries()) {
    if (leader.log[i] === entry) continue;
    throw new Violation(
      `Leader completeness: member ${leader.member} leads term ${leader.term} but is missing entry ${
        i + 1
      } ${entry}, which is committed on member ${other.member}`,
    );
  }
}

/**
 * Checks that the newest entry that a leader committed is on the disks of a
 * majority. In a joint configuration, both halves need a majority (thesis §3.8,
 * §4.3).
 */
function checkDecision(leader: Facts, members: readonly Facts[]): void {
  const { decision } = leader;
  if (decision === undefined) return;
  const { index, entry, conf } = decision;
  const holders = members
    .filter(({ durable }) => durable[index - 1] === entry)
    .map(({ member }) => member);
  if (hasMajorities(conf, holders)) return;
  throw new Violation(
    `Durability: member ${leader.member} committed ${entry} at ${index}, but of ${
      JSON.stringify([conf.voters, conf.votersOutgoing])
    } only [${holders.join()}] have it on disk`,
  );
}

function hasMajorities(conf: ConfState, holders: readonly MemberId[]): boolean {
  return [conf.voters, conf.votersOutgoing].every((voters) =>
    voters.length === 0 ||
    2 * voters.filter((id) => holders.includes(id)).length > voters.length
  );
}

function termOf(entry: string | undefined): string | undefined {
  return entry?.split(":")[0];
}
