/** Actions on a simulated group that only our own workloads and attacks take. */
import { isRaftError } from "../../../src/contracts/errors.ts";
import type { MemberId } from "../../../src/core/types.ts";
import { expectSettled } from "../../../src/simulator/checks/call_deadlines.ts";
import type { SimGroup } from "../../../src/simulator/world/group.ts";
import type { SimMember } from "../../../src/simulator/world/member.ts";

export function idsOf({ members }: SimGroup): MemberId[] {
  return members.map(({ id }) => id);
}

/** Kills the process of the member's host. */
export function crash({ world }: SimGroup, id: MemberId): void {
  world.crash(world.ensureHost(id));
}

/** Fails the run unless the call settles in time. */
export function takeSnapshot(
  { options, time }: SimGroup,
  { handle, host }: SimMember,
): void {
  const { timeoutMs } = options.clients;
  const settled = handle?.snapshot();
  if (settled === undefined) return;
  expectSettled(time, host, { kind: "snapshot", settled, timeoutMs });
  settled.catch((error) => {
    if (!isRaftError(error)) time.fail(error);
  });
}
