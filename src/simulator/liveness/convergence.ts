/**
 * Checks that the members of each group reach the same state.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import { LocalGroup } from "../../host/local_group.ts";
import { fail } from "../base/violation.ts";
import { votesIn } from "../checks/conf_model.ts";
import type { Simulation } from "../simulation.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimMember } from "../world/member.ts";
import { describe, until } from "./until.ts";

/**
 * Waits until all members of each group know the same leader and have applied
 * the same entries.
 */
export async function converge(
  world: Simulation,
  situation: string,
): Promise<void> {
  const { groups } = world;
  await until(world, (round) => {
    const isSettled = round > 0 && groups.every(hasConverged) &&
      groups.every((group) => group.settleMembership());
    for (const group of groups) {
      if (isSettled) checkDisks(group);
      else group.settleMembership();
    }
    return isSettled;
  }, {
    check: "convergence",
    describe: () =>
      `the members did not converge ${situation}: ${
        groups.map(describe).join("; ")
      }`,
  });
}

export function hasConverged(group: SimGroup): boolean {
  const members = group.settledMembers();
  const first = members[0]?.core;
  // The leader may still have to promote a staging member (thesis §4.2.1).
  const { staging } = group.oracle.committed.lastConf.conf;
  return first !== undefined && first.leader !== null &&
    !staging.some((id) => group.canParticipate(id)) &&
    !hasUninformedLeavers(group) &&
    members.every(({ core, disk }) =>
      core?.leader === first.leader && core.term === first.term &&
      core.lastIndex === first.lastIndex &&
      core.commitIndex === core.lastIndex &&
      core.appliedIndex === core.commitIndex &&
      disk.durable.lastIndex === core.lastIndex
    );
}

/**
 * Returns true if a removed member is unaware of its removal, but can still
 * learn of it from a current voter (thesis §4.2.3).
 */
function hasUninformedLeavers(group: SimGroup): boolean {
  const { oracle, members } = group;
  const present = oracle.committed.lastConf.conf;
  return members.some((leaver) => {
    const { id, core, isRunning } = leaver;
    if (core === undefined || !isRunning || core.quiesced) return false;
    if (!present.removed.includes(id) || core.removal !== null) return false;
    const { conf } = core;
    // A wiped member that bootstraps with new addresses gets a different cluster
    // ID, so it receives `otherGroup` instead of a removal notice (H87).
    const isForeign = core.lastIndex === 0 &&
      conf.clusterId !== group.leader()?.core?.conf.clusterId;
    if (isForeign && knowsOtherGroup(leaver)) return false;
    const campaigns = votesIn(conf, id) && !conf.witnesses.includes(id);
    // A voter that has moved is not reachable at its old address.
    const hasSameAddress = (voter: MemberId) =>
      conf.addresses.some((member) =>
        member.id === voter && member.address === group.addressOf(voter)
      );
    return (campaigns || conf.removed.includes(id)) &&
      conf.voters.some((voter) =>
        present.voters.includes(voter) && group.canParticipate(voter) &&
        hasSameAddress(voter)
      );
  });
}

function knowsOtherGroup({ handle }: SimMember): boolean {
  const context = handle && LocalGroup.memberOf(handle)?.context;
  const conflicts = context?.peers.conflicts.current(context.clock.now()) ?? [];
  return conflicts.some(({ kind }) => kind === "otherGroup");
}

/** Checks that every disk holds all committed entries. */
function checkDisks(group: SimGroup): void {
  const { committed } = group.oracle;
  const last = committed.lastIndex;
  for (const { id, disk } of group.settledMembers()) {
    if (
      disk.durable.digestAt(last) === committed.digestAt(last) &&
      disk.durable.lastIndex >= last
    ) continue;
    fail(
      "committedForever",
      `The disk of member ${id} does not hold all ${last} committed entries`,
    );
  }
}
