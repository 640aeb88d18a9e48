/**
 * Checks that the groups answer reads and writes.
 *
 * @module
 */
import { fail } from "../base/violation.ts";
import type { Simulation } from "../simulation.ts";
import type { Probe } from "../workloads/clients.ts";
import type { SimMember } from "../world/member.ts";
import { describe, recoveryTimeoutMs, until } from "./until.ts";

/** Polling interval while waiting for responses. */
const POLL_MS = 50;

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

export function isOk(probe: Probe): boolean {
  return probe.isOk();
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
