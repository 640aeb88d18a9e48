/**
 * Responds to hosts that search for their place in a group.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import { messageOf } from "../../contracts/errors.ts";
import type { GroupStatus } from "../../contracts/status.ts";
import { unusedId } from "../calls/admission.ts";
import type { MembershipChange } from "../calls/membership_change.ts";
import type { Member } from "../member/member.ts";
import type { JoinResponse, Probed } from "./protocol.ts";

/** A member with any machine. */
export type RespondingMember = Member<unknown, unknown, unknown, unknown>;

/** Describes a member for a host that has no data. */
export function probeResponse(member: RespondingMember): Probed {
  const { conf, lastIndex, role, term } = member.status();
  const { addresses: members, clusterId, version } = conf;
  if (lastIndex === 0) return { type: "empty", members };
  const isLeader = role === "leader" && member.phase === "running";
  return { type: "member", clusterId, term, isLeader, version, members };
}

/** Makes the host at `address`, which has no data, a member. */
export async function joinResponse(
  member: RespondingMember,
  { address, version }: { readonly address: string; readonly version: number },
): Promise<JoinResponse> {
  const { clock, electionMs } = member.context;
  const deadline = clock.now() + 4 * electionMs;
  const wait = { deadline, forward: false, signal: undefined };
  try {
    await member.reads.barrier(wait);
    const status = member.status();
    if (status.role !== "leader" || status.conf.version !== version) {
      return { reason: "the group is changing its leader or its members" };
    }
    const place = placeFor(status, address, electionMs);
    if ("reason" in place) return place;
    if (place.change !== undefined) {
      await member.memberships.request(place.change, { expect: version }, wait);
    }
    return { id: place.id };
  } catch (error) {
    return { reason: messageOf(error) };
  }
}

/**
 * Chooses the id of a host without data, and the change that adds it.
 *
 * @param status The status of the leader.
 */
function placeFor(
  { conf, members }: GroupStatus,
  address: string,
  electionMs: number,
):
  | { readonly id: MemberId; readonly change?: MembershipChange }
  | { readonly reason: string } {
  if (conf.removedAddresses?.includes(address) === true) {
    return {
      reason:
        `the member at "${address}" was removed from the group. To let it return, run \`balsa add ${address}\` or call admit()`,
    };
  }
  const id = unusedId(members, conf.removed);
  const old = members.find((member) => member.address === address);
  if (old === undefined) {
    return { id, change: { add: [{ id, address, role: "staging" }] } };
  }
  // An earlier request or an operator has added the host. Its id is unused as
  // long as it could not vote and has stored nothing.
  const isUnused = !conf.voters.includes(old.id) && old.matchIndex === 0 &&
    !old.lostLog && !conf.storageIds.some((it) => it.id === old.id);
  if (isUnused) return { id: old.id };
  // The request may be a delayed one, from a process that no longer runs.
  if ((old.lastContactMs ?? Infinity) < electionMs) {
    return { reason: `member ${old.id} at "${address}" has just responded` };
  }
  // The host has forgotten its votes and its log, so it needs a new id (H80).
  const role = old.role === "voter" ? "staging" : old.role;
  return { id, change: { add: [{ id, address, role }], remove: [old.id] } };
}
