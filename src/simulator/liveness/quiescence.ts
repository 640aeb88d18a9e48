/**
 * Checks that idle groups quiesce, that their hosts hibernate, and that both
 * wake up when they are needed.
 *
 * @module
 */
import { RETURN_MS } from "../../host/membership/leader_balance.ts";
import type { SimRandom } from "../base/prng.ts";
import { linksOf } from "../platform/network.ts";
import type { Simulation } from "../simulation.ts";
import type { Probe } from "../workloads/clients.ts";
import { type SimGroup, STATE_CHECK_MS } from "../world/group.ts";
import type { SimHost } from "../world/host.ts";
import { SimClock } from "../platform/process.ts";
import { describe, recoveryTimeoutMs, until, untilEach } from "./until.ts";
import { isOk, serve } from "./serve.ts";
import { converge } from "./convergence.ts";
import { areQuorate } from "./availability.ts";

/**
 * Checks that quiesced groups replace a frozen leader without a call. Then
 * checks that they quiesce again after a write while one host is partitioned,
 * and that it catches up after reconnecting without another write. Skipped if
 * the options prevent quiescence.
 */
export async function quiesceWithoutOne(world: Simulation): Promise<void> {
  const { groups, hosts, marks, network, options: { core, flags } } = world;
  const mayQuiesce = (core.quiesceTicks ?? 0) > 0 &&
    flags.flat().every(({ checkQuorum }) => checkQuorum !== false);
  if (!mayQuiesce) return;
  const limitMs = recoveryTimeoutMs(world);
  const isQuiesced = (group: SimGroup, round: number) =>
    group.leader()?.core?.quiesced === true ||
    // At the timeout, accept a group that has a reason to keep writing.
    round * world.electionMs >= limitMs &&
      (group.isKeptAwake || group.awaitsLostVoter || group.needsHeartbeats);
  await untilEach(world, "some groups are awake although idle", isQuiesced);
  marks.hit("tailQuiesced");
  const spare = hosts.filter((host) =>
    host.isRunning &&
    groups.every((group) =>
      group.hasQuorum((id) => id !== host.id && group.canParticipate(id))
    )
  );
  const frozen = spare.find(({ id }) => id === groups[0]?.leader()?.id);
  // Idle links carry no pings.
  if (frozen !== undefined && world.links.idleMs === undefined) {
    await replaceFrozenLeader(world, frozen);
    await untilEach(
      world,
      "some groups are awake after a failover",
      isQuiesced,
    );
  }
  const [lost] = spare;
  if (lost === undefined) return;
  const links = linksOf(lost.id, hosts.map(({ id }) => id));
  network.cut(links);
  const probes = new Map<SimGroup, Probe[]>(groups.map((one) => [one, []]));
  // Try each member in turn. If a write is not forwarded, only the leader
  // accepts it. Some writes are too large for the group.
  await untilEach(
    world,
    "some quiescent groups did not accept a write",
    (group, round) => {
      const sent = probes.get(group) ?? [];
      if (sent.some(isOk)) return true;
      const members = group.settledMembers().filter(({ id, isRunning }) =>
        isRunning && id !== lost.id
      );
      const member = members[round % members.length];
      if (member !== undefined) sent.push(world.clientsOf(group).probe(member));
      return false;
    },
  );
  /** Returns true if the clients of the group no longer write. */
  const isUndisturbed = (group: SimGroup) =>
    probes.get(group)?.some(({ isSent }) => !isSent) === true;
  await untilEach(
    world,
    "some groups are awake because one member is unreachable",
    (group, round) =>
      isQuiesced(group, round) &&
      (isUndisturbed(group) || group.leader()?.id !== lost.id),
  );
  network.heal(links);
  marks.hit("tailQuiescedWithoutOne");
}

async function replaceFrozenLeader(
  world: Simulation,
  host: SimHost,
): Promise<void> {
  host.pause();
  await untilEach(
    world,
    "some quiesced groups did not replace a frozen leader",
    (group) => group.leader() !== undefined,
  );
  host.resume();
  world.marks.hit("tailQuiescedLeaderFrozen");
  await converge(world, "after a leader was frozen");
}

/**
 * Waits until all hosts hibernate, proving that they do not keep waking each
 * other. Then silently crashes one host and wakes another with a call.
 */
export async function serveAfterHibernation(
  world: Simulation,
  random: SimRandom,
): Promise<void> {
  const { groups, hosts, links, marks, options: { core, flags, host } } = world;
  const mayHibernate = host.hibernateMs > 0 && host.idleMs > 0 &&
    (core.quiesceTicks ?? 0) > 0 &&
    flags.flat().every(({ checkQuorum }) => checkQuorum !== false);
  // A leader keeps contacting a lost member, which prevents hibernation.
  if (!mayHibernate || groups.some((group) => group.hasDamagedMember())) return;
  const members = groups.flatMap((group) => group.settledMembers());
  // A host may stay awake for its machine's timers, or while it waits to be
  // added to the group.
  const mayStayAwake =
    members.some(({ machine }) =>
      machine?.handlers.machine.dueCommands !== undefined
    ) ||
    groups.some((group) =>
      group.members.some((one) => !one.isRetired && !members.includes(one))
    );
  const awake = () => hosts.filter(({ id }) => !links.isHibernating(id));
  // When a peer reconnects, a multi-group host stays awake to rebalance
  // leaders. On an idle link, it notices the peer only with the next message,
  // possibly long after the faults end.
  const balancing = groups.length > 1 ? hosts : [];
  const balanceMs = groups.length > 1 ? onSlowestClock(world, RETURN_MS) : 0;
  world.mayHibernate = true;
  await until(
    world,
    (round) =>
      awake().length === 0 ||
      mayStayAwake && round * world.electionMs > 3 * STATE_CHECK_MS,
    {
      // Each late duplicate wakes its receiver.
      limitMs: recoveryTimeoutMs(world) + world.options.network.replayMs +
        balanceMs,
      backlog: () => balancing.flatMap((one) => [...one.lostPeers]).length,
      describe: () =>
        `hosts ${awake().map(({ id }) => id).join(", ")} do not hibernate: ${
          groups.map(describe).join("; ")
        }`,
    },
  );
  world.mayHibernate = false;
  if (awake().length === 0) marks.hit("tailHibernated");
  const dead = random.shuffle(hosts).find((one) => areQuorate(world, [one]));
  if (dead !== undefined) world.crash(dead);
  for (const group of groups) {
    // A witness serves no calls, so it wakes its group only by starting.
    const left = group.settledMembers().filter(({ id }) =>
      id !== dead?.id &&
      (links.isHibernating(id) || !group.oracle.committed.isWitness(id))
    );
    world.ensureHost(random.pick(left).id).start();
  }
  await serve(world, "after hibernation");
  for (const one of hosts) one.start();
  await converge(world, "after hibernation");
}

/** Returns how much virtual time the slowest clock needs to advance by `ms`. */
function onSlowestClock({ options }: Simulation, ms: number): number {
  return new SimClock(Math.min(1, ...options.clock.rates)).toVirtualTime(ms, 0);
}
