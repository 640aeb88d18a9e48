/**
 * Checks a membership change before a leader appends it to the log (thesis §4).
 * The result depends only on the arguments.
 *
 * @module
 */
import { isJoint, leavesJoint, tryChange } from "./conf_change.ts";
import type { DropReason } from "./message.ts";
import { allMembers, majorityVote, movedBetween } from "./tracker.ts";
import type {
  ConfChangeStep,
  ConfState,
  MemberId,
  ProposedChange,
} from "./types.ts";

/**
 * Maximum number of members, limited because a leader keeps a record for each
 * member. In a joint configuration, the members of both halves count.
 */
export const MAX_MEMBERS = 100;
/** Maximum length of an address in UTF-16 code units. */
const MAX_ADDRESS_LENGTH = 512;
/** Maximum length of the id of a data directory, in UTF-16 code units. */
const MAX_STORAGE_ID_LENGTH = 128;

/**
 * Returns the reason why a leader refuses a change of `conf`, or `null` if it
 * accepts the change.
 *
 * @param isLive Returns true if a voter of the new configuration is known to be
 * alive and can acknowledge the next entries soon.
 */
export function validateChange(
  conf: ConfState,
  proposed: ProposedChange,
  isLive: (id: MemberId) => boolean,
): DropReason | null {
  const { change, expect, force } = proposed;
  if (expect !== undefined && expect !== conf.version) return "conflict";
  if (isJoint(conf) !== leavesJoint(change)) {
    return isJoint(conf) ? "changePending" : "invalidChange";
  }
  if (leavesJoint(change)) return null;
  const refused = validateSteps(conf, change.steps);
  if (refused !== null) return refused;
  const result = tryChange(conf, change);
  if (typeof result === "string") return "invalidChange";
  if (allMembers(result).length > MAX_MEMBERS) return "invalidChange";
  if (sharesAddress(result, change.steps)) return "invalidChange";
  if (rolesKey(result) === rolesKey(conf)) return "invalidChange";
  if (force !== true && isAtRisk(conf, result, isLive)) return "quorumAtRisk";
  return null;
}

/**
 * Checks the steps in order. An `update` or `register` step may refer to a member
 * that an earlier step adds.
 */
function validateSteps(
  conf: ConfState,
  steps: readonly ConfChangeStep[],
): DropReason | null {
  if (steps.length > 2 * MAX_MEMBERS) return "invalidChange";
  const removed = new Set(conf.removed);
  const known = new Set(allMembers(conf));
  const named = new Set<MemberId>();
  for (const step of steps) {
    const { id, type } = step;
    if (!isWellFormed(step)) return "invalidChange";
    if (removed.has(id)) return "removedMember";
    if (type === "update" || type === "register") {
      if (!known.has(id)) return "unknownMember";
      continue;
    }
    // Apart from `update` and `register`, a change may have only one step per
    // member.
    if (named.has(id)) return "invalidChange";
    named.add(id);
    if (type === "remove" && !known.has(id)) return "unknownMember";
    // Refuse `addStaging` for a voter, because the voter would first become a
    // learner and lose its vote.
    if (type === "addStaging" && conf.voters.includes(id)) {
      return "invalidChange";
    }
    known.add(id);
  }
  return null;
}

function isWellFormed(step: ConfChangeStep): boolean {
  const { id, type, address, storageId } = step;
  return Number.isSafeInteger(id) && id > 0 &&
    (address === undefined ? type !== "update" : isText(
      address,
      MAX_ADDRESS_LENGTH,
    )) &&
    (type === "register"
      ? isText(storageId, MAX_STORAGE_ID_LENGTH)
      : storageId === undefined);
}

/** The decoder accepts only text that survives a round trip through UTF-8. */
function isText(text: string | undefined, maxLength: number): boolean {
  return text !== undefined && text.length > 0 && text.length <= maxLength &&
    text.isWellFormed() && !text.startsWith("\ufeff");
}

/**
 * Returns true if a step gives a member the address of another member. A new
 * member may take the address of the voter that it replaces, although that
 * voter remains a member while the configuration is joint.
 */
function sharesAddress(
  result: ConfState,
  steps: readonly ConfChangeStep[],
): boolean {
  const isRemoved = (id: MemberId) =>
    steps.some((step) => step.type === "remove" && step.id === id);
  return steps.some(({ id, type, address }) =>
    type !== "remove" && address !== undefined &&
    result.addresses.some((other) =>
      other.id !== id && other.address === address && !isRemoved(other.id)
    )
  );
}

/** Serializes the roles, addresses and storage ids for comparison. */
function rolesKey(conf: ConfState): string {
  const { voters, learners, learnersNext, staging, witnesses } = conf;
  const listeners = [...learners, ...learnersNext].sort((a, b) => a - b);
  const { addresses, storageIds } = conf;
  return JSON.stringify([
    voters,
    listeners,
    staging,
    witnesses,
    addresses.map(({ id, address }) => [id, address]),
    storageIds.map(({ id, storageId }) => [id, storageId]),
  ]);
}

/**
 * Returns true if the voters or their addresses change, and no quorum of the
 * new configuration is known to be alive. In a joint configuration, both halves
 * need a quorum. A voter with a new address does not count as alive, because
 * the address may be wrong.
 */
function isAtRisk(
  conf: ConfState,
  result: ConfState,
  isLive: (id: MemberId) => boolean,
): boolean {
  // With one or two voters, a quorum needs all of them, so discounting a moved
  // voter would forbid every change of address.
  const moved = result.voters.length > 2 ? movedBetween(conf, result) : [];
  if (
    String(conf.voters) === String(result.voters) &&
    !moved.some((id) => result.voters.includes(id))
  ) return false;
  const isReachable = (id: MemberId) => isLive(id) && !moved.includes(id);
  return majorityVote(result.voters, isReachable) !== "won" ||
    majorityVote(result.votersOutgoing, isReachable) !== "won";
}
