/**
 * Waits in virtual time for a condition, and fails the run if it takes too long.
 *
 * @module
 */
import { type CheckName, fail } from "../base/violation.ts";
import type { Simulation } from "../simulation.ts";
import type { SimGroup } from "../world/group.ts";

/** Number of election timeouts that a recovery may take. */
const RECOVERY_TIMEOUTS = 60;
/** Additional ticks for each entry that a member may be missing. */
const RECOVERY_TICKS_PER_ENTRY = 3;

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

/** Waits until each group has satisfied `holds` at least once. */
export function untilEach(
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
