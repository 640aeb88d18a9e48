/**
 * The second phase of a run. The faults stop, and the cluster must recover
 * within a limit, even without a new write (H31, H34, H139).
 *
 * @module
 */
import type { SimRandom } from "../base/prng.ts";
import { fail } from "../base/violation.ts";
import { isWritten } from "../checks/confs_in_play.ts";
import { CALM_NETWORK } from "../platform/network.ts";
import type { Simulation } from "../simulation.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimHost } from "../world/host.ts";
import type { SimMember } from "../world/member.ts";
import { describe, recoveryTimeoutMs, until } from "./until.ts";
import { awaitAnswers, serve } from "./serve.ts";
import { converge, hasConverged } from "./convergence.ts";
import { serveWithHungMachine, TAILS, tailShape } from "./availability.ts";
import { quiesceWithoutOne, serveAfterHibernation } from "./quiescence.ts";

/** Time after which every call has timed out, even on the slowest clock. */
const MAX_TIMEOUT_MS = 25_000;
const MAX_WRITE_TICKS = 20;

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
