/**
 * Responds to hosts that want to bootstrap or join a group.
 *
 * @module
 */
import type { MemberId } from "../../../core/types.ts";
import { messageOf } from "../../../contracts/errors.ts";
import type { GroupStatus } from "../../../contracts/status.ts";
import { formatCommand } from "../../../util/quote_words.ts";
import { sleep } from "../../../util/timers.ts";
import { unusedId } from "../../membership/admission.ts";
import type { MembershipChange } from "../../membership/membership_change.ts";
import { toInitialMembers } from "../../initial_members.ts";
import type { Member } from "../../member/member.ts";
import type { JoinRequest, JoinResponse, Probed } from "./protocol.ts";

/** A request to join, and the address that it came from. */
type Applicant = JoinRequest & { readonly address: string };

/** Describes a member for a host that has no data. */
export function probeResponse(member: Member): Probed {
  const { commitIndex, conf, lastIndex, role, term } = member.status();
  const { addresses: members, clusterId, removed, version } = conf;
  if (lastIndex === 0) {
    return { type: "empty", members: toInitialMembers(conf) };
  }
  const isLeader = role === "leader" && member.phase === "running";
  return {
    type: "member",
    clusterId,
    term,
    isLeader,
    hasCommitted: commitIndex > 0,
    version,
    members,
    removed,
  };
}

/** Adds a host without data to the group. */
export async function handleJoin(
  member: Member,
  applicant: Applicant,
): Promise<JoinResponse> {
  const { storageId, version } = applicant;
  const { clock, electionMs } = member.context;
  const deadline = clock.now() + 4 * electionMs;
  const wait = { deadline, forward: false, signal: undefined };
  try {
    const wasQuiesced = member.core.quiesced;
    await member.reads.barrier(wait);
    // Only a quorum has responded so far, and the others would look lost.
    if (wasQuiesced) await sleep(electionMs / 2, { clock });
    const status = member.status();
    if (status.role !== "leader" || status.conf.version !== version) {
      return { reason: "the group is changing its leader or its members" };
    }
    const plan = planJoin(status, applicant, member.context);
    if ("reason" in plan) return plan;
    const { change, id } = plan;
    if (change !== undefined) {
      // Register the storage id, so that no other storage gets this member id.
      await member.memberships.request(change, { expect: version }, wait, [
        { type: "register", id, storageId },
      ]);
    }
    return { id };
  } catch (error) {
    return { reason: messageOf(error) };
  }
}

/**
 * Chooses the id of a host without data, and the change that adds it. There is
 * no change if the id already belongs to the host's storage.
 *
 * @param status The status of the leader.
 */
function planJoin(
  status: GroupStatus,
  { address, role: wanted, storageId }: Applicant,
  { electionMs, engine: { directory } }: Member["context"],
):
  | { readonly id: MemberId; readonly change?: MembershipChange }
  | { readonly reason: string } {
  const { conf, members } = status;
  if (conf.removedAddresses?.includes(address) === true) {
    const selector = directory.selectorOf(status.group);
    const command = formatCommand("add", [address], { group: selector });
    return {
      reason:
        `the member at "${address}" was removed from the group. To let it return, run ${command} or call admit()`,
    };
  }
  // The witness would be needed for every quorum, even before it has started.
  if (wanted === "witness" && conf.voters.length === 1) {
    return { reason: "a witness can join only once the group has two voters" };
  }
  const id = unusedId(status);
  const old = members.find((member) => member.address === address);
  if (old === undefined) {
    return {
      id,
      change: { add: [{ id, address, role: wanted ?? "staging" }] },
    };
  }
  const owner = conf.storageIds.find((member) => member.id === old.id)
    ?.storageId;
  // An operator has admitted the address, and no host has used the id yet.
  const isAdmitted = owner === undefined && old.role === "staging" &&
    old.matchIndex === 0;
  if (wanted !== undefined && old.role !== wanted) {
    const add = [{ id, address, role: wanted }];
    // A mistake in one list must not cost the group a copy of its data.
    return isAdmitted ? { id, change: { add, remove: [old.id] } } : {
      reason:
        `\`members\` lists this host as a witness, but member ${old.id} at "${address}" keeps data. Correct the list, or remove that member`,
    };
  }
  // A retry keeps its id, unless it comes from a voter, which may have
  // forgotten its votes.
  if (owner === storageId && !conf.voters.includes(old.id)) {
    return { id: old.id };
  }
  if (isAdmitted) return { id: old.id, change: {} };
  // The request may be a delayed one, from a process that no longer runs.
  if ((old.lastContactMs ?? Infinity) < electionMs) {
    return { reason: `member ${old.id} at "${address}" has just responded` };
  }
  // The host has forgotten its votes and its log, so it needs a new id (H80).
  const role = old.role === "voter" ? "staging" : old.role;
  return { id, change: { add: [{ id, address, role }], remove: [old.id] } };
}
