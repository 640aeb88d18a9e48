/**
 * The second phase of a run. The faults stop, and the cluster must recover
 * within a limit, even without a new write (H31, H34, H139).
 *
 * @module
 */
import { RETURN_MS } from "../host/membership/leader_balance.ts";
import { resolveConfig } from "../core/config.ts";
import type { MemberId } from "../core/types.ts";
import { MAX_STALL_FACTOR } from "../host/context/machine_watch.ts";
import { LocalGroup } from "../host/local_group.ts";
import type { SimRandom } from "./base/prng.ts";
import { type CheckName, fail } from "./base/violation.ts";
import { votesIn } from "./checks/conf_model.ts";
import { isWritten } from "./checks/confs_in_play.ts";
import type { SimOptions, TailShape } from "./options/options.ts";
import { allLinks, CALM_NETWORK, linksOf } from "./platform/network.ts";
import type { Simulation } from "./simulation.ts";
import type { Probe } from "./workloads/clients.ts";
import { type SimGroup, STATE_CHECK_MS } from "./world/group.ts";
import type { SimHost } from "./world/host.ts";
import type { SimMember } from "./world/member.ts";
import { SimClock } from "./platform/process.ts";

/** Number of election timeouts that a recovery may take. */
const RECOVERY_TIMEOUTS = 60;
/** Additional ticks for each entry that a member may be missing. */
const RECOVERY_TICKS_PER_ENTRY = 3;
/** Time after which every call has timed out, even on the slowest clock. */
const MAX_TIMEOUT_MS = 25_000;
const MAX_WRITE_TICKS = 20;
/** Polling interval while waiting for responses. */
const POLL_MS = 50;

/**
 * Runs the recovery phase.
 *
 * @throws {Violation} If a group does not recover in time.
 */
export async function runLiveness(
  world: Simulation,
  random: SimRandom,
): Promise<void> {
  const { groups, hosts, marks, network, options } = world;
  for (const clients of world.clients) clients.stop();
  world.mayHibernate = false;
  network.calm(CALM_NETWORK);
  for (const host of hosts) restore(world, host);
  await awaitBootstrap(world);
  await world.repairCustomFaults?.();
  await awaitWrites(world);
  await TAILS[tailShape(options)](world, random);
  // If a disk was replaced by an older copy, the leader notices the missing
  // entries only when it sends new ones (H80).
  const lacksEntries = groups.some(({ members }) =>
    members.some(({ loss }) => loss.isOpen)
  );
  if (lacksEntries) await serve(world, "after a disk was lost");
  await converge(world, "without a write");
  marks.hit("tailConverged");
  await awaitAnswers(world);
  if (tailShape(options) === "hungLeader") await serveWithHungMachine(world);
  await world.lateFault?.(random);
  await converge(world, "after a write");
  await quiesceWithoutOne(world);
  await converge(world, "after quiescing, without a write");
  await serveAfterHibernation(world, random);
  await awaitCalls(world);
  for (const check of world.finalChecks) await check();
  await awaitDefinedMachines(world);
  for (const { changes } of groups) changes.check();
  await until(world, () => !world.readers.some((reader) => reader.isDelayed), {
    describe: () => "a reader of the change feed never gets its turn",
  });
  for (const reader of world.readers) reader.check();
}

/**
 * Ends all faults of a host and gives it the final release, unless the host is
 * permanently down.
 */
function restore(world: Simulation, host: SimHost): void {
  // The process may still be running if it has not read the corrupt data yet.
  if (host.isPermanentlyDown) return world.crash(host);
  if (world.groups.some(({ releases }) => releases.needsRestart(host.id))) {
    world.crash(host);
  }
  host.disk.mend();
  host.disk.heal();
  for (const { machine } of host.members.values()) machine?.heal();
  host.resume();
  host.start();
}

/**
 * Waits for each group's first commit, since bootstrapping needs all members.
 */
function awaitBootstrap(world: Simulation): Promise<void> {
  const waiting = () =>
    world.groups.filter(({ oracle }) => oracle.committed.lastIndex === 0);
  return until(world, () => waiting().length === 0, {
    describe: () =>
      `some groups did not bootstrap: ${waiting().map(describe).join("; ")}`,
  });
}

/**
 * Waits for the processes to write their logs. The checkers need the written
 * logs to know which configurations may be in effect.
 */
async function awaitWrites({ groups, options, time }: Simulation) {
  for (let tick = 0; tick < MAX_WRITE_TICKS; tick++) {
    if (groups.every(({ members }) => members.every(isWritten))) return;
    await time.runUntil(time.now + options.clock.tickMs);
  }
}

/** Availability checks, each of which leaves one kind of fault in place. */
const TAILS: Readonly<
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
function tailShape({ flags, tail }: SimOptions): TailShape {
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
async function serveWithHungMachine(world: Simulation): Promise<void> {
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
function areQuorate(
  { groups, hosts }: Simulation,
  lost: readonly SimHost[],
): boolean {
  const isLost = (id: MemberId) =>
    hosts.some((host) =>
      host.id === id && (host.isPermanentlyDown || lost.includes(host))
    );
  return groups.every((group) => group.hasQuorum((id) => !isLost(id)));
}

/**
 * Calls `isDone` once per election timeout until it returns true.
 *
 * @param isDone Gets the number of earlier calls.
 * @param describe Describes the problem if the timeout is reached.
 * @param backlog The timeout starts again whenever this count reaches a new
 * minimum.
 * @throws {Violation} If the timeout is reached.
 */
export async function until(
  world: Simulation,
  isDone: (round: number) => boolean,
  { backlog, check = "progress", describe, limitMs = recoveryTimeoutMs(world) }:
    {
      readonly backlog?: () => number;
      readonly check?: CheckName;
      readonly describe: () => string;
      readonly limitMs?: number;
    },
): Promise<void> {
  const { time } = world;
  let deadline = time.now + limitMs;
  let lowest = Infinity;
  for (let round = 0; !isDone(round); round++) {
    if (backlog !== undefined && backlog() < lowest) {
      lowest = backlog();
      deadline = time.now + limitMs;
    }
    if (time.now >= deadline) fail(check, `After ${limitMs} ms, ${describe()}`);
    await time.runUntil(time.now + world.electionMs);
  }
}

/**
 * Waits until each group has acknowledged a write and answered a read. Sends
 * the requests to the members in turn, like a client that tries all of them.
 */
export async function serve(
  world: Simulation,
  situation: string,
): Promise<void> {
  let waiting = world.groups.flatMap((group) =>
    (["write", "read"] as const).map((what) => (
      { group, what, probes: new Array<Probe>() }
    ))
  );
  await until(world, (round) => {
    // Examine the requests of all rounds: with tight limits, a write may take
    // longer than one round.
    waiting = waiting.filter(({ probes }) => !probes.some(isOk));
    if (waiting.length === 0) return true;
    for (const { group, probes, what } of waiting) {
      const running = group.settledMembers().filter((one) => one.isRunning);
      const member = running[round % running.length];
      if (member === undefined) continue;
      probes.push(
        what === "read"
          ? world.clientsOf(group).probeRead(member)
          : world.clientsOf(group).probe(member),
      );
    }
    for (const group of world.groups) group.settleMembership();
    return false;
  }, {
    describe: () => {
      const missing = waiting.map(({ group, what }) =>
        `a ${what} ${describe(group)}`
      );
      return `some groups did not answer ${situation}: ${missing.join("; ")}`;
    },
  });
}

function isOk(probe: Probe): boolean {
  return probe.isOk();
}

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

function hasConverged(group: SimGroup): boolean {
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

/**
 * Sends linearizable reads until every member has answered one. Then does the
 * same with writes. No write is in progress during the reads, because reads
 * must also succeed without writes.
 */
export async function awaitAnswers(world: Simulation): Promise<void> {
  const { limits } = world.options;
  await askAll(
    world,
    "read",
    (member) => [world.clientsOf(member).probeRead(member)],
  );
  world.marks.hit("tailReadEverywhere");
  // Two concurrent writes expose a leak in the count of pending proposals. With
  // sessions the second may fail for other reasons, so send only one.
  const isPlain = world.groups.every(({ sessions }) => sessions === undefined);
  const count = isPlain ? Math.min(2, limits.maxPendingCount) : 1;
  await askAll(world, "write", (member) => {
    // Without forwarding, only the leader accepts writes.
    const mayWrite = member.config.forwardProposals !== false ||
      member.core?.role === "leader";
    return Array.from(
      { length: mayWrite ? count : 0 },
      () => world.clientsOf(member).probe(member),
    );
  });
  world.marks.hit("tailWroteEverywhere");
}

interface Asked {
  readonly member: SimMember;
  readonly attempts: Probe[][];
  /** Time between the last attempt and the next one. */
  backoffMs: number;
  nextAt: number;
}

/**
 * Sends operations to every member except witnesses, and retries with backoff
 * until a whole attempt succeeds. Members of a group take turns, to stay within
 * its limits.
 */
async function askAll(
  world: Simulation,
  what: string,
  ask: (member: SimMember) => Probe[],
): Promise<void> {
  const { groups, time } = world;
  const limitMs = recoveryTimeoutMs(world);
  let waiting = groups.flatMap((group) =>
    group.settledMembers()
      .filter(({ id }) => !group.oracle.committed.isWitness(id))
      .map((member): Asked => (
        { member, attempts: [], backoffMs: world.electionMs, nextAt: 0 }
      ))
  );
  let deadline = time.now + limitMs;
  while (waiting.length > 0) {
    const current = groups.toReversed().flatMap((group) =>
      waiting.find(({ member }) => member.group === group.group) ?? []
    );
    if (time.now >= deadline) {
      const members = current.map(({ member: { group, id } }) =>
        `member ${id} of group ${group}`
      );
      fail(
        "progress",
        `No ${what} was answered within ${limitMs} ms by ${members.join(", ")}`,
      );
    }
    for (const asked of current) {
      if (time.now < asked.nextAt) continue;
      asked.attempts.push(ask(asked.member));
      asked.nextAt = time.now + asked.backoffMs;
      asked.backoffMs = Math.min(2 * asked.backoffMs, 8 * world.electionMs);
    }
    await time.runUntil(time.now + POLL_MS);
    // A membership change from the fault phase may still remove a member.
    const left = waiting.filter(({ attempts, member }) =>
      world.groupOf(member).settledMembers().includes(member) &&
      !attempts.some((probes) => probes.every(isOk))
    );
    if (left.length < waiting.length) deadline = time.now + limitMs;
    waiting = left;
  }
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

/** Waits until each group has satisfied `holds` at least once. */
function untilEach(
  world: Simulation,
  problem: string,
  holds: (group: SimGroup, round: number) => boolean,
): Promise<void> {
  let waiting: readonly SimGroup[] = world.groups;
  return until(world, (round) => {
    waiting = waiting.filter((group) => !holds(group, round));
    return waiting.length === 0;
  }, {
    describe: () =>
      `${problem}: groups ${waiting.map(({ group }) => group).join(", ")}`,
  });
}

/**
 * Checks that quiesced groups replace a frozen leader without a call. Then
 * checks that they quiesce again after a write while one host is partitioned,
 * and that it catches up after reconnecting without another write. Skipped if
 * the options prevent quiescence.
 */
async function quiesceWithoutOne(world: Simulation): Promise<void> {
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

/**
 * Waits until all hosts hibernate, proving that they do not keep waking each
 * other. Then silently crashes one host and wakes another with a call.
 */
async function serveAfterHibernation(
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
    const left = group.settledMembers().filter(({ id }) => id !== dead?.id);
    world.ensureHost(random.pick(left).id).start();
  }
  await serve(world, "after hibernation");
  for (const one of hosts) one.start();
  await converge(world, "after hibernation");
}

async function awaitCalls(world: Simulation): Promise<void> {
  // Without `checkQuorum`, a removed leader that cannot reach anyone stays in office.
  // Its state checks and timers time out, but new ones keep following.
  const isForgotten = (member: SimMember) =>
    member.core?.role === "leader" && member.config.checkQuorum === false &&
    !world.groupOf(member).settledMembers().includes(member);
  const busy = () =>
    world.groups.flatMap(({ members }) => members).filter((member) =>
      (member.handle?.pendingCount ?? 0) > 0 && !isForgotten(member)
    );
  await until(world, () => busy().length === 0, {
    limitMs: recoveryTimeoutMs(world) + MAX_TIMEOUT_MS,
    describe: () => {
      const members = busy().map(({ group, handle, id }) =>
        `member ${id} of group ${group} has ${handle?.pendingCount}`
      );
      return `some calls have not ended: ${members.join(", ")}`;
    },
  });
}

/** The core counts a snapshot as applied before the machine has restored it. */
function isRestoring(group: SimGroup): boolean {
  return group.settledMembers().some(({ core, handle, id }) =>
    !group.oracle.committed.isWitness(id) &&
    (handle?.status().appliedIndex ?? 0) < (core?.appliedIndex ?? 0)
  );
}

/**
 * Waits for due timers, migrations and restores, then compares the snapshots
 * across releases.
 */
async function awaitDefinedMachines(world: Simulation): Promise<void> {
  const groups = world.groups.filter(({ members }) =>
    members.some(({ machine }) => machine?.handlers.isDefined)
  );
  const busy = () =>
    groups.filter((group) =>
      !hasConverged(group) || isRestoring(group) ||
      group.leader()?.machine?.handlers.isBusy !== false
    );
  await until(world, () => busy().length === 0, {
    describe: () =>
      `timers, migrations or restores are pending: ${
        busy().map(describe).join("; ")
      }`,
  });
  for (const group of groups) {
    const members = group.settledMembers()
      .filter(({ id }) => !group.oracle.committed.isWitness(id));
    const digests = await Promise.all(
      members.map(({ machine }) => machine?.snapshotDigest()),
    );
    const other = members[digests.findIndex((one) => one !== digests[0])];
    if (other === undefined) continue;
    fail(
      "stateMachineSafety",
      `At the end, the snapshots of member ${
        members[0]?.id
      } and of member ${other.id} have different bytes`,
    );
  }
}

/** Returns how much virtual time the slowest clock needs to advance by `ms`. */
function onSlowestClock({ options }: Simulation, ms: number): number {
  return new SimClock(Math.min(1, ...options.clock.rates)).toVirtualTime(ms, 0);
}

export function recoveryTimeoutMs(world: Simulation): number {
  const lengths = world.groups.flatMap(({ members }) =>
    members.map(({ disk }) => disk.durable.lastIndex)
  );
  return RECOVERY_TIMEOUTS * world.electionMs +
    RECOVERY_TICKS_PER_ENTRY * world.options.clock.tickMs *
      Math.max(...lengths, 1);
}

export function describe({ group, members, world }: SimGroup): string {
  const states = members.map(({ id, core }) =>
    core === undefined
      ? `${id} ${world.links.isHibernating(id) ? "is hibernating" : "is down"}`
      : `${id} is ${core.role} of term ${core.term} with leader ${core.leader}, committed ${core.commitIndex}, applied ${core.appliedIndex}, last ${core.lastIndex}`
  );
  return `in group ${group} ${states.join(", ")}`;
}
