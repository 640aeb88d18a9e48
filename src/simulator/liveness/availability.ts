/**
 * Checks that the groups serve while one kind of fault remains.
 *
 * @module
 */
import { resolveConfig } from "../../core/config.ts";
import type { MemberId } from "../../core/types.ts";
import { MAX_STALL_FACTOR } from "../../host/context/machine_watch.ts";
import type { SimRandom } from "../base/prng.ts";
import { fail } from "../base/violation.ts";
import type { SimOptions, TailShape } from "../options/options.ts";
import { allLinks } from "../platform/network.ts";
import type { Simulation } from "../simulation.ts";
import type { SimHost } from "../world/host.ts";
import type { SimMember } from "../world/member.ts";
import { describe, recoveryTimeoutMs, until } from "./until.ts";
import { serve } from "./serve.ts";

/** Availability checks, each of which leaves one kind of fault in place. */
export const TAILS: Readonly<
  Record<TailShape, (world: Simulation, random: SimRandom) => Promise<void>>
> = {
  all: () => Promise.resolve(),
  quorum: serveWithQuorum,
  clique: serveWithClique,
  hungLeader: serveWithHungLeader,
};

/**
 * Returns the option `tail`, or `all` if a member runs without a flag that the
 * option needs.
 *
 * - A clique (a fully connected quorum) needs pre-vote and check-quorum on all
 *   members. With check-quorum, a leader without contact to a quorum steps
 *   down. With pre-vote, disconnected members do not disturb the clique (H10).
 * - A leader with a hung disk steps down only if `stallTicks` is set.
 */
export function tailShape({ flags, tail }: SimOptions): TailShape {
  const all = flags.flat();
  const isFair = tail === "clique"
    ? all.every(({ preVote, checkQuorum }) =>
      preVote !== false && checkQuorum !== false
    )
    : tail !== "hungLeader" || all.every(({ stallTicks }) => stallTicks !== 0);
  return isFair ? tail : "all";
}

/** Crashes as many hosts as possible, but leaves a quorum to every group. */
async function serveWithQuorum(
  world: Simulation,
  random: SimRandom,
): Promise<void> {
  world.marks.hit("tailWithQuorumOnly");
  const dead: SimHost[] = [];
  for (const host of random.shuffle(world.hosts)) {
    if (!host.isUp || !areQuorate(world, [...dead, host])) continue;
    dead.push(host);
    world.crash(host);
  }
  await serve(world, "with a bare quorum");
  for (const host of dead) host.start();
}

/** Connects a quorum of hosts fully. Cuts some of the other links at random. */
async function serveWithClique(
  world: Simulation,
  random: SimRandom,
): Promise<void> {
  const { groups, hosts, marks, network } = world;
  marks.hit("tailWithPartialLinks");
  const outside: SimHost[] = [];
  const isOutside = (id: MemberId) => outside.some((host) => host.id === id);
  for (const host of random.shuffle(hosts)) {
    const isInside = (id: MemberId) => id !== host.id && !isOutside(id);
    if (
      areQuorate(world, [...outside, host]) &&
      groups.every((group) => group.mayStayConnected(isInside))
    ) outside.push(host);
  }
  // With witnesses, isolate the clique completely. Otherwise an outside leader
  // could put a witness ahead of all data voters in the clique, and it would
  // vote for none of them.
  const hasWitnesses = groups.some(({ oracle }) =>
    oracle.committed.lastConf.conf.witnesses.length > 0
  );
  const cutRate = hasWitnesses ? 1 : 0.5;
  const cut = allLinks(hosts.map(({ id }) => id)).filter(({ from, to }) =>
    (isOutside(from) || isOutside(to)) && random.chance(cutRate)
  );
  network.cut(cut);
  // The leader may be outside of the clique if it reaches a quorum.
  await serve(world, "with partial links around a clique");
  network.heal(cut);
}

/** Hangs the disk of every leader. Another member must take over (H20). */
async function serveWithHungLeader(world: Simulation): Promise<void> {
  await serve(world, "before a disk hangs");
  world.marks.hit("tailWithHungLeader");
  const hung: SimHost[] = [];
  for (const group of world.groups) {
    const leader = group.leader();
    const host = leader && world.ensureHost(leader.id);
    if (host === undefined || hung.includes(host)) continue;
    if (areQuorate(world, [...hung, host])) hung.push(host);
  }
  for (const { disk } of hung) disk.hang();
  await serve(world, "while the disk of the leader hangs");
  for (const { disk } of hung) disk.heal();
}

/**
 * Hangs the state machine of one leader. The leader must hand over and explain
 * why, and the group must continue to serve (H20).
 */
export async function serveWithHungMachine(world: Simulation): Promise<void> {
  const { groups, marks, options: { clock } } = world;
  const canSpare = ({ id }: SimMember) =>
    areQuorate(world, [world.ensureHost(id)]);
  const member = groups.flatMap((group) => group.leader() ?? []).find(canSpare);
  const machine = member?.machine;
  if (member === undefined || machine === undefined) return;
  const { stallTicks } = resolveConfig(member.config);
  // Earlier hangs may have raised the limit to its maximum. Clocks can be slow,
  // and late ticks are skipped.
  const tickMs = 2 * (clock.tickMs + clock.jitterMs);
  machine.hang();
  await until(world, () => {
    // The leader may also have changed for another reason.
    if (member.core?.role !== "leader" || !canSpare(member)) return true;
    return !machine.isHanging && !world.clientsOf(member).probe(member).isSent;
  }, {
    limitMs: recoveryTimeoutMs(world) + MAX_STALL_FACTOR * stallTicks * tickMs,
    describe: () =>
      `member ${member.id} still leads although its state machine hangs: ${
        describe(world.groupOf(member))
      }`,
  });
  if (member.core?.status().hostStalled === true && canSpare(member)) {
    marks.hit("tailWithHungMachine");
    const problems = member.handle?.problems() ?? [];
    if (!problems.some(({ code }) => code === "machineStalled")) {
      fail(
        "progress",
        `Member ${member.id} does not report that its state machine hangs`,
      );
    }
    await serve(world, "while the state machine of the old leader hangs");
  }
  machine.heal();
}

/**
 * Returns true if every group has a quorum without the hosts in `lost` and
 * without those that are permanently down.
 */
export function areQuorate(
  { groups, hosts }: Simulation,
  lost: readonly SimHost[],
): boolean {
  const isLost = (id: MemberId) =>
    hosts.some((host) =>
      host.id === id && (host.isPermanentlyDown || lost.includes(host))
    );
  return groups.every((group) => group.hasQuorum((id) => !isLost(id)));
}
