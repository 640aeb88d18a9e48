/**
 * A reference model of membership changes and quorums, written
 * independently of the core.
 *
 * @module
 */
import type {
  ConfChange,
  ConfChangeStep,
  ConfState,
  MemberId,
} from "../../core/types.ts";

/** The parts of a configuration that the checkers compare: all roles. */
export type ConfRoles = Omit<
  ConfState,
  "addresses" | "storageIds" | "clusterId"
>;

interface MemberRoles {
  /** Role in the new half of a joint configuration, or in a simple one. */
  incoming: "voter" | "learner" | "none";
  /** Whether the member votes in the old half of a joint configuration. */
  outgoing: boolean;
  witness: boolean;
  staging: boolean;
}

export function rolesAfter(before: ConfRoles, change: ConfChange): ConfRoles {
  const parts = splitByMember(before);
  const { transition, steps } = change;
  const leaves = transition === "auto" && steps.length === 0;
  const isForced = before.witnesses.length > 0 &&
    before.voters.some((id) =>
      !before.witnesses.includes(id) && isDemoted(id, steps)
    );
  const enters = !leaves && transition !== "simple" &&
    (transition !== "auto" || steps.length > 1 || isForced);
  if (leaves) { for (const part of parts.values()) part.outgoing = false; }
  if (enters) {
    for (const part of parts.values()) {
      part.outgoing = part.incoming === "voter";
    }
  }
  for (const { type, id } of steps) {
    const part = parts.get(id) ?? newPart();
    if (type === "addVoter" || type === "addWitness") {
      parts.set(id, part);
      part.incoming = "voter";
      part.witness = type === "addWitness";
      part.staging = false;
    } else if (type === "addLearner" || type === "addStaging") {
      parts.set(id, part);
      part.incoming = "learner";
      part.staging = type === "addStaging";
    } else if (type === "remove") {
      part.incoming = "none";
      part.staging = false;
    }
  }
  const autoLeave = enters && transition !== "explicit";
  return collectRoles(parts, before, autoLeave);
}

/** Equal roles have equal keys. */
export function rolesKey(conf: ConfRoles): string {
  const known = KEYS.get(conf);
  if (known !== undefined) return known;
  const key =
    `${conf.version}:${conf.voters}/${conf.votersOutgoing}/${conf.learners}/${conf.learnersNext}/${conf.staging}/${conf.witnesses}/${conf.removed}/${
      conf.autoLeave ? 1 : 0
    }`;
  KEYS.set(conf, key);
  return key;
}

const KEYS = new WeakMap<ConfRoles, string>();

/**
 * Returns the configuration after the leader has promoted the staging members
 * for which `isChosen` is true (thesis §4.2.1).
 */
export function rolesPromoted(
  conf: ConfRoles,
  isChosen: (id: MemberId) => boolean,
): ConfRoles {
  const voters = [...conf.voters, ...conf.staging.filter(isChosen)];
  return { ...conf, voters };
}

/**
 * Returns true if the voters with `has(id)` are a quorum. A joint configuration
 * needs a majority in both halves.
 */
export function isQuorum(
  conf: ConfRoles,
  has: (id: MemberId) => boolean,
): boolean {
  return isMajority(conf.voters, has) &&
    (conf.votersOutgoing.length === 0 || isMajority(conf.votersOutgoing, has));
}

export function isMajority(
  ids: readonly MemberId[],
  has: (id: MemberId) => boolean,
): boolean {
  let count = 0;
  for (const id of ids) if (has(id)) count++;
  return 2 * count > ids.length;
}

export function votesIn(conf: ConfRoles, id: MemberId): boolean {
  return conf.voters.includes(id) || conf.votersOutgoing.includes(id);
}

/** Ids of all members that receive the log. */
export function membersOf(conf: ConfRoles): MemberId[] {
  const { voters, votersOutgoing, learners, learnersNext } = conf;
  const all = [...voters, ...votersOutgoing, ...learners, ...learnersNext];
  return [...new Set(all)].sort((left, right) => left - right);
}

/**
 * Returns true if the steps leave a member without a vote. The last step that
 * changes the member's role decides.
 */
function isDemoted(
  id: MemberId,
  steps: readonly ConfChangeStep[],
): boolean {
  const verdicts = steps.filter(({ id: member, type }) =>
    member === id && type !== "update" && type !== "register"
  );
  const last = verdicts[verdicts.length - 1]?.type;
  return last !== undefined && last !== "addVoter" && last !== "addWitness";
}

function newPart(): MemberRoles {
  return { incoming: "none", outgoing: false, witness: false, staging: false };
}

function splitByMember(conf: ConfRoles): Map<MemberId, MemberRoles> {
  const parts = new Map<MemberId, MemberRoles>();
  const of = (id: MemberId): MemberRoles => {
    const part = parts.get(id) ?? newPart();
    parts.set(id, part);
    return part;
  };
  for (const id of conf.voters) of(id).incoming = "voter";
  for (const id of conf.votersOutgoing) of(id).outgoing = true;
  for (const id of [...conf.learners, ...conf.learnersNext]) {
    of(id).incoming = "learner";
  }
  for (const id of conf.staging) of(id).staging = true;
  for (const id of conf.witnesses) of(id).witness = true;
  return parts;
}

function collectRoles(
  parts: ReadonlyMap<MemberId, MemberRoles>,
  before: ConfRoles,
  autoLeave: boolean,
): ConfRoles {
  const where = (is: (part: MemberRoles) => boolean): MemberId[] =>
    [...parts].filter(([, part]) => is(part)).map(([id]) => id)
      .sort((left, right) => left - right);
  const isNone = ({ incoming, outgoing }: MemberRoles) =>
    incoming === "none" && !outgoing;
  const back = new Set(where((part) => !isNone(part)));
  const removed = [...before.removed, ...where(isNone)]
    .filter((id) => !back.has(id));
  return {
    version: before.version + 1,
    voters: where(({ incoming }) => incoming === "voter"),
    votersOutgoing: where(({ outgoing }) => outgoing),
    learners: where(({ incoming, outgoing }) =>
      incoming === "learner" && !outgoing
    ),
    learnersNext: where(({ incoming, outgoing }) =>
      incoming === "learner" && outgoing
    ),
    staging: where(({ staging, outgoing, incoming }) =>
      staging && incoming === "learner" && !outgoing
    ),
    witnesses: where((part) => part.witness && !isNone(part)),
    removed: [...new Set(removed)].sort((left, right) => left - right),
    autoLeave,
  };
}

/** The change that ends a joint configuration if it does not end by itself. */
export const LEAVE_JOINT: ConfChange = { transition: "auto", steps: [] };
