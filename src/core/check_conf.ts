/**
 * Checks the invariants of membership.
 *
 * @module
 */
import { assertInvariant } from "./invariant.ts";
import type { Raft } from "./raft.ts";
import { allMembers, isWitness, majority } from "./tracker.ts";
import type { ConfState, MemberId } from "./types.ts";

/** The members of each verified configuration. Configurations are immutable. */
const VERIFIED = new WeakMap<ConfState, readonly MemberId[]>();

/**
 * Verifies a member's configuration. Also checks that the member's role and log
 * are consistent with it.
 */
export function checkMembership(raft: Raft): void {
  const { id, role, removal, tracker } = raft;
  const { conf } = tracker;
  const members = verifiedMembers(conf);
  assertInvariant(
    members.length === tracker.progress.size &&
      members.every((member) => tracker.progress.has(member)),
    "the progress records do not match the members of the configuration",
  );
  assertInvariant(
    role === "follower" || !isWitness(conf, id),
    `a witness is ${role}`,
  );
  assertInvariant(
    role === "follower" || removal.notice === null,
    `a removed member is ${role}`,
  );
  assertInvariant(
    role !== "leader" || !raft.mayHaveLostLog,
    "a leader is marked as if it may have lost its log",
  );
  if (members.includes(id)) checkPayloads(raft);
}

/**
 * Returns the members of a configuration. Verifies each configuration only
 * once, because checks run after every step.
 */
function verifiedMembers(conf: ConfState): readonly MemberId[] {
  const known = VERIFIED.get(conf);
  if (known !== undefined) return known;
  checkConf(conf);
  const members = allMembers(conf);
  VERIFIED.set(conf, members);
  return members;
}

/**
 * Checks that a witness holds no payloads, and that every other member holds
 * all of them.
 */
function checkPayloads({ id, log, tracker }: Raft): void {
  const foreign = isWitness(tracker.conf, id) ? "command" : "omitted";
  const { tail } = log;
  for (let i = tail.firstIndex; i <= tail.lastIndex; i++) {
    assertInvariant(
      tail.at(i)?.type !== foreign,
      `entry ${i} has type ${foreign}, which this member must not hold`,
    );
  }
}

/**
 * Verifies the rules that every configuration obeys.
 *
 * @throws {InvariantError} If a rule is broken.
 */
export function checkConf(conf: ConfState): void {
  const rule = brokenRule(conf);
  assertInvariant(
    rule === undefined,
    `configuration ${conf.version} breaks: ${rule}`,
  );
}

/**
 * Returns true if the configuration has a voter and breaks no rule. A corrupt
 * configuration could otherwise give a single member a majority.
 */
export function isValidConf(conf: ConfState): boolean {
  return conf.voters.length > 0 && brokenRule(conf) === undefined;
}

/** Returns the first rule that a configuration breaks. */
function brokenRule(conf: ConfState): string | undefined {
  const { voters, votersOutgoing, learners, learnersNext, staging } = conf;
  const { witnesses, removed, autoLeave, version } = conf;
  const members = allMembers(conf);
  const rules: readonly (readonly [string, boolean])[] = [
    ["all lists of ids are in ascending order", isSorted(conf)],
    [
      "version is a safe integer of at least 0",
      Number.isSafeInteger(version) && version >= 0,
    ],
    [
      "learners do not vote",
      disjoint(learners, [...voters, ...votersOutgoing]),
    ],
    [
      "learnersNext vote in the outgoing half",
      within(learnersNext, votersOutgoing),
    ],
    [
      "learnersNext do not vote in the new half",
      disjoint(learnersNext, voters),
    ],
    ["staging members are learners", within(staging, learners)],
    ["witnesses are voters", within(witnesses, [...voters, ...votersOutgoing])],
    ["every quorum has a data member", hasDataQuorums(conf)],
    ["removed ids are not members", disjoint(removed, members)],
    [
      "only a joint configuration has learnersNext or autoLeave",
      votersOutgoing.length > 0 || (learnersNext.length === 0 && !autoLeave),
    ],
    ["addresses belong to members", within(idsOf(conf.addresses), members)],
    [
      "storage ids belong to members",
      within(idsOf(conf.storageIds), members),
    ],
  ];
  return rules.find(([, holds]) => !holds)?.[0];
}

/** Returns true if no list has an id twice, and all are in ascending order. */
function isSorted(conf: ConfState): boolean {
  const lists = [
    conf.voters,
    conf.votersOutgoing,
    conf.learners,
    conf.learnersNext,
    conf.staging,
    conf.witnesses,
    conf.removed,
    idsOf(conf.addresses),
    idsOf(conf.storageIds),
  ];
  return lists.every((ids) => ids.every((id, i) => id > (ids[i - 1] ?? 0)));
}

/** Returns true if no quorum consists of witnesses only (docs/internals/protocol.md). */
function hasDataQuorums({ voters, votersOutgoing, witnesses }: ConfState) {
  return [voters, votersOutgoing].every((half) =>
    half.length === 0 ||
    half.filter((id) => witnesses.includes(id)).length < majority(half.length)
  );
}

function idsOf(records: readonly { readonly id: MemberId }[]): MemberId[] {
  return records.map(({ id }) => id);
}

function within(ids: readonly MemberId[], all: readonly MemberId[]): boolean {
  return ids.every((id) => all.includes(id));
}

function disjoint(
  ids: readonly MemberId[],
  others: readonly MemberId[],
): boolean {
  return !ids.some((id) => others.includes(id));
}
