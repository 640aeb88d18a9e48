/**
 * Records in the configuration what the leader learns about the members: the ids
 * of their storages and their new addresses. With the registered storage ids, all
 * members recognize a member that returns with an empty or old storage (see
 * `message_gate.ts`).
 *
 * @module
 */
import type { ConfChangeStep, MemberId } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";

/**
 * Proposes to register the missing storage ids, or else the new addresses. Called
 * at each tick of a leader that has committed an entry in its term.
 */
export function registerMembers(context: MemberContext): void {
  const registrations = storageSteps(context);
  const steps = registrations.length > 0
    ? registrations
    : addressSteps(context);
  if (steps.length === 0) return;
  // If another change is in progress, the next tick retries. `force` is safe
  // even if every member moved, because all of them have been heard from at
  // their new addresses.
  context.core.proposeConfChange(
    { transition: "simple", steps },
    { force: true },
  );
}

/**
 * Returns steps that register storage ids. Registers the storage of another
 * member only if that member has acknowledged entries and has not lost any of
 * them.
 */
function storageSteps(
  { core, engine, peers }: MemberContext,
): ConfChangeStep[] {
  const { addresses, storageIds } = core.conf;
  if (storageIds.length === addresses.length) return [];
  const stepsFor = (
    member: MemberId,
    storageId: string | null,
  ): ConfChangeStep[] =>
    storageId === null || storageIds.some(({ id }) => id === member)
      ? []
      : [{ type: "register", id: member, storageId }];
  const others = core.status().progress.flatMap(({ id, lostLog, matchIndex }) =>
    id === core.id || matchIndex === 0 || lostLog
      ? []
      : stepsFor(id, peers.storageIdOf(id))
  );
  // Register this member only if another member is registered, or will be now.
  // In a group with one member, nobody would check the storage id.
  if (others.length === 0 && storageIds.length === 0) return [];
  return [...stepsFor(core.id, engine.storageId), ...others];
}

/**
 * Returns steps for the new addresses of members that moved (H88). Leaves out
 * a member if its new address still belongs to another member, which must
 * move first.
 */
function addressSteps({ core, peers }: MemberContext): ConfChangeStep[] {
  let moved = peers.movedMembers();
  while (moved.length > 0) {
    const addresses = new Map(
      [...core.conf.addresses, ...moved].map((
        member,
      ) => [member.id, member.address]),
    );
    const free = moved.filter(({ id, address }) =>
      [...addresses].every(([other, at]) => other === id || at !== address)
    );
    if (free.length === moved.length) break;
    moved = free;
  }
  return moved.map(({ id, address }) => ({
    type: "update",
    id,
    address,
  }));
}
