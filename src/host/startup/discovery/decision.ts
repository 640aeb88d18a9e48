/**
 * Decides what a host without data does next, given the responses of the other
 * hosts.
 *
 * @module
 */
import type {
  ConfState,
  MemberAddress,
  MemberId,
  Term,
} from "../../../core/types.ts";
import { isSame } from "../../../util/is_same.ts";
import { numberedByAddress, toInitialMembers } from "../../initial_members.ts";
import type { InitialMember } from "../../options.ts";
import type { Probed } from "./protocol.ts";

/** The response of a host, or the reason why there is none. */
export type Finding =
  & { readonly address: string }
  & (Probed | { readonly type: "silent"; readonly reason: string });

/** The finding about a host that has data. */
export type FoundMember = Extract<Finding, { readonly type: "member" }>;

/** The next step of a host without data. */
export type Decision =
  | { readonly type: "bootstrap"; readonly members: readonly InitialMember[] }
  | { readonly type: "join"; readonly leader: FoundMember }
  | { readonly type: "wait"; readonly reason: string };

/**
 * A member with an empty log, whose id and configuration may still turn out to
 * be invalid.
 */
export interface EmptyMember {
  readonly id: MemberId;
  readonly term: Term;
  readonly conf: ConfState;
}

/** What a host has learned in one round of probes. */
export interface Survey {
  /** The initial members it would bootstrap with; empty if it would not. */
  readonly members: readonly InitialMember[];
  readonly findings: readonly Finding[];
}

/** Decides for a host that knows that its group exists. */
export function decideToJoin(findings: readonly Finding[]): Decision {
  const members = findings.filter((finding) => finding.type === "member");
  const [first] = members;
  const other = members.find((member) => member.clusterId !== first?.clusterId);
  if (other !== undefined) {
    return wait(
      `"${first?.address}" and "${other.address}" belong to different clusters. Stop the hosts of the wrong one`,
    );
  }
  const [leader] = members.filter(({ isLeader }) => isLeader)
    .sort((left, right) => right.term - left.term);
  if (leader !== undefined) return { type: "join", leader };
  return wait(
    `this host has no data, and can only join through the leader, which needs a quorum of the other members: ${
      findings.map(describe).join("; ")
    }`,
  );
}

/**
 * Decides for a host that has found no group. A host that does not respond may
 * have the data of a group, so every initial member must respond.
 *
 * @param own The initial members according to this host.
 * @param findings The responses of all other initial members.
 */
export function decideToBootstrap(
  own: readonly InitialMember[],
  findings: readonly Finding[],
): Decision {
  const obstacles = findings.flatMap((finding) => {
    if (finding.type !== "empty") return [describe(finding)];
    if (isSame(numberedByAddress(finding.members), own)) return [];
    const listed = finding.members.map(({ address, role }) =>
      role === undefined ? address : `${address} (${role})`
    );
    return listed.length === 0
      ? [`"${finding.address}" is not ready to bootstrap`]
      : [
        `"${finding.address}" has different \`members\`: ${listed.join(", ")}`,
      ];
  });
  if (obstacles.length > 0) {
    return wait(
      `a new group needs all its initial members: ${obstacles.join("; ")}`,
    );
  }
  // A host with the `id` option may number the members differently.
  const [members = own] = findings.flatMap((finding) =>
    finding.type === "empty" && !isSame(finding.members, own)
      ? [finding.members]
      : []
  );
  return { type: "bootstrap", members };
}

/** Returns the reason if a member can never receive its first entry. */
export function whyStranded(
  { conf, id, term }: EmptyMember,
  { findings, members }: Survey,
): string | undefined {
  const found = findings.filter((finding) => finding.type === "member");
  if (!conf.voters.includes(id)) {
    return found.some(({ removed }) => removed.includes(id))
      ? "the group removed it before it had joined"
      : undefined;
  }
  const other = found.find(({ clusterId }) => clusterId !== conf.clusterId);
  if (other !== undefined) {
    return `"${other.address}" has bootstrapped the group with other initial members`;
  }
  // A vote may have elected a leader, so it rules out other initial members.
  if (term > 0 || members.length === 0) return undefined;
  const own = numberedByAddress(toInitialMembers(conf));
  return isSame(own, members) ? undefined : "the initial members have changed";
}

/**
 * Returns true if a host belongs to a different cluster than `own`, which is
 * the only voter of its group. Two clusters that were forced from the same data
 * have the same cluster id, and differ only in their members. Only a leader's
 * list of members counts, because a follower's may be outdated.
 */
export function isOtherCluster(
  { address, clusterId, isLeader, members }: FoundMember,
  own: MemberAddress & { readonly clusterId: number },
): boolean {
  // A host that has just joined may not know its cluster yet.
  if (!members.some((member) => member.address === address)) return false;
  const knowsOwn = members.some((member) =>
    member.id === own.id && member.address === own.address
  );
  return clusterId !== own.clusterId || isLeader && !knowsOwn;
}

function wait(reason: string): Decision {
  return { type: "wait", reason };
}

function describe(finding: Finding): string {
  const host = `"${finding.address}"`;
  switch (finding.type) {
    case "silent":
      return finding.reason;
    case "absent":
      return `${host} does not run the group`;
    case "empty":
      return `${host} has no data`;
    case "member":
      return `${host} is not the leader`;
  }
}
