/**
 * Computes the configuration that results from a membership change (thesis §4).
 * The input is never modified, so a refused change has no effect.
 *
 * @module
 */
import { majority } from "./tracker.ts";
import type {
  ConfChange,
  ConfChangeStep,
  ConfState,
  MemberAddress,
  MemberId,
  MemberStorageId,
} from "./types.ts";

/**
 * Why a change does not fit a configuration.
 *
 * - `joint`: the configuration must not be joint, but it is.
 * - `notJoint`: the configuration must be joint, but it is not.
 * - `zeroVoters`: the configuration has no voters.
 * - `noVoters`: the result would have no voters.
 * - `manyVoters`: more than one voter changes without a joint configuration.
 * - `witness`: the change breaks a rule for witnesses.
 * - `otherStorage`: a second storage id would be registered for a member.
 */
export type ConfMisfit =
  | "joint"
  | "notJoint"
  | "zeroVoters"
  | "noVoters"
  | "manyVoters"
  | "witness"
  | "otherStorage";

/** A configuration must fit into one message, so this list is capped. */
const MAX_REMOVED_ADDRESSES = 100;

/** A mutable copy of a configuration. */
interface Draft {
  readonly clusterId: number;
  readonly restoredThrough: number | undefined;
  version: number;
  voters: Set<MemberId>;
  outgoing: Set<MemberId>;
  learners: Set<MemberId>;
  learnersNext: Set<MemberId>;
  staging: Set<MemberId>;
  witnesses: Set<MemberId>;
  removed: Set<MemberId>;
  removedAddresses: string[];
  addresses: Map<MemberId, string>;
  storageIds: Map<MemberId, string>;
  autoLeave: boolean;
}

/** Returns true if a change ends a joint configuration. */
export function leavesJoint(change: ConfChange): boolean {
  return change.transition === "auto" && change.steps.length === 0;
}

export function isJoint(conf: ConfState): boolean {
  return conf.votersOutgoing.length > 0;
}

/**
 * Returns the configuration after a logged change is applied. If the change
 * does not fit the current configuration, only the version increases. All
 * members get the same result.
 */
export function applyChange(conf: ConfState, change: ConfChange): ConfState {
  const result = tryChange(conf, change);
  return typeof result === "string"
    ? { ...conf, version: conf.version + 1 }
    : result;
}

/**
 * Returns the changed configuration, or the reason why the change does not fit.
 */
export function tryChange(
  conf: ConfState,
  change: ConfChange,
): ConfState | ConfMisfit {
  if (leavesJoint(change)) return leaveJoint(conf);
  const { steps, transition } = change;
  const joint = transition === "auto"
    ? steps.length > 1 || dropsDataVoterWithWitnesses(conf, steps)
    : transition !== "simple";
  return joint
    ? enterJoint(conf, steps, transition !== "explicit")
    : applySimple(conf, steps);
}

/**
 * Applies steps without a joint configuration. At most one voter may change
 * (thesis §4.1).
 */
export function applySimple(
  conf: ConfState,
  steps: readonly ConfChangeStep[],
): ConfState | ConfMisfit {
  if (isJoint(conf)) return "joint";
  const draft = toDraft(conf);
  const misfit = applySteps(draft, steps) ?? witnessMisfit(conf, draft);
  if (misfit !== undefined) return misfit;
  if (differences(conf.voters, draft.voters) > 1) return "manyVoters";
  if (dropsDataVoterWithWitnesses(conf, steps)) return "witness";
  return fromDraft(draft);
}

/**
 * Returns true if a data member loses its vote in a group with witnesses. Such
 * a change needs a joint configuration.
 *
 * Otherwise the old and new majorities might overlap only in witnesses. If the
 * outgoing voter were the only data member with the latest entries, the
 * witnesses would reject every remaining candidate. A joint configuration ends
 * only once a data voter of the new half has all committed entries.
 */
function dropsDataVoterWithWitnesses(
  conf: ConfState,
  steps: readonly ConfChangeStep[],
): boolean {
  return conf.witnesses.length > 0 &&
    steps.some(({ type, id }) =>
      (type === "remove" || type === "addLearner" || type === "addStaging") &&
      conf.voters.includes(id) && !conf.witnesses.includes(id)
    );
}

/** Enters a joint configuration (thesis §4.3). */
export function enterJoint(
  conf: ConfState,
  steps: readonly ConfChangeStep[],
  autoLeave: boolean,
): ConfState | ConfMisfit {
  if (isJoint(conf)) return "joint";
  if (conf.voters.length === 0) return "zeroVoters";
  const draft = toDraft(conf);
  draft.outgoing = new Set(conf.voters);
  const misfit = applySteps(draft, steps) ?? witnessMisfit(conf, draft);
  if (misfit !== undefined) return misfit;
  draft.autoLeave = autoLeave;
  return fromDraft(draft);
}

export function leaveJoint(conf: ConfState): ConfState | ConfMisfit {
  if (!isJoint(conf)) return "notJoint";
  const draft = toDraft(conf);
  for (const id of draft.learnersNext) draft.learners.add(id);
  draft.learnersNext.clear();
  const outgoing = [...draft.outgoing];
  draft.outgoing.clear();
  for (const id of outgoing) if (!isMember(draft, id)) forget(draft, id);
  draft.autoLeave = false;
  return fromDraft(draft);
}

function applySteps(
  draft: Draft,
  steps: readonly ConfChangeStep[],
): ConfMisfit | undefined {
  for (const step of steps) {
    // Skip canceled steps. The etcd library marks them with the id 0.
    if (step.id === 0) continue;
    applyStep(draft, step);
    if (step.type === "remove" || !isMember(draft, step.id)) continue;
    if (step.address !== undefined) {
      draft.addresses.set(step.id, step.address);
    }
    if (step.type === "register" && step.storageId !== undefined) {
      const known = draft.storageIds.get(step.id) ?? step.storageId;
      if (known !== step.storageId) return "otherStorage";
      draft.storageIds.set(step.id, known);
    }
  }
  return draft.voters.size === 0 ? "noVoters" : undefined;
}

function applyStep(draft: Draft, step: ConfChangeStep): void {
  const { id } = step;
  switch (step.type) {
    case "addVoter":
    case "addWitness":
      draft.learners.delete(id);
      draft.learnersNext.delete(id);
      draft.staging.delete(id);
      draft.removed.delete(id);
      draft.voters.add(id);
      if (step.type === "addWitness") draft.witnesses.add(id);
      else draft.witnesses.delete(id);
      return;
    case "addLearner":
    case "addStaging":
      addLearner(draft, id);
      if (step.type === "addLearner") draft.staging.delete(id);
      else if (draft.learners.has(id)) draft.staging.add(id);
      return;
    case "remove":
      remove(draft, id);
      return;
    case "update":
    case "register":
      return;
    default: {
      const unreachable: never = step.type;
      return unreachable;
    }
  }
}

/**
 * Makes a member a learner. A voter of the outgoing half becomes a learner when
 * the joint configuration is left.
 */
function addLearner(draft: Draft, id: MemberId): void {
  if (draft.learners.has(id)) return;
  draft.voters.delete(id);
  draft.witnesses.delete(id);
  draft.learnersNext.delete(id);
  draft.removed.delete(id);
  if (draft.outgoing.has(id)) draft.learnersNext.add(id);
  else draft.learners.add(id);
}

/**
 * Removes a member. A voter of the outgoing half remains a member until the
 * joint configuration is left.
 */
function remove(draft: Draft, id: MemberId): void {
  if (!isMember(draft, id)) return;
  draft.voters.delete(id);
  draft.learners.delete(id);
  draft.learnersNext.delete(id);
  draft.staging.delete(id);
  if (!draft.outgoing.has(id)) forget(draft, id);
}

function forget(draft: Draft, id: MemberId): void {
  draft.witnesses.delete(id);
  const address = draft.addresses.get(id);
  if (address !== undefined) draft.removedAddresses.push(address);
  draft.addresses.delete(id);
  draft.storageIds.delete(id);
  draft.removed.add(id);
}

/**
 * Checks the rules for witnesses (thesis §11.7.2; docs/internals/protocol.md):
 *
 * - Every quorum contains a data member.
 * - A witness cannot become a data member, because its log has no payloads.
 * - A data member cannot become a witness, because its log has payloads.
 */
function witnessMisfit(before: ConfState, draft: Draft): "witness" | undefined {
  let count = 0;
  for (const id of draft.voters) if (draft.witnesses.has(id)) count++;
  if (count >= majority(draft.voters.size)) return "witness";
  const old = toDraft(before);
  for (const id of new Set([...old.witnesses, ...draft.witnesses])) {
    if (!isMember(old, id) || !isMember(draft, id)) continue;
    if (old.witnesses.has(id) !== draft.witnesses.has(id)) return "witness";
  }
  return undefined;
}

function isMember(draft: Draft, id: MemberId): boolean {
  return draft.voters.has(id) || draft.outgoing.has(id) ||
    draft.learners.has(id) || draft.learnersNext.has(id);
}

function toDraft(conf: ConfState): Draft {
  return {
    clusterId: conf.clusterId,
    restoredThrough: conf.restoredThrough,
    version: conf.version,
    voters: new Set(conf.voters),
    outgoing: new Set(conf.votersOutgoing),
    learners: new Set(conf.learners),
    learnersNext: new Set(conf.learnersNext),
    staging: new Set(conf.staging),
    witnesses: new Set(conf.witnesses),
    removed: new Set(conf.removed),
    removedAddresses: [...conf.removedAddresses ?? []],
    addresses: new Map(
      conf.addresses.map(({ id, address }) => [id, address]),
    ),
    storageIds: new Map(
      conf.storageIds.map(({ id, storageId }) => [id, storageId]),
    ),
    autoLeave: conf.autoLeave,
  };
}

function fromDraft(draft: Draft): ConfState {
  const used = new Set(draft.addresses.values());
  const removedAddresses = [...new Set(draft.removedAddresses)]
    .filter((address) => !used.has(address)).slice(-MAX_REMOVED_ADDRESSES);
  return {
    version: draft.version + 1,
    voters: sorted(draft.voters),
    votersOutgoing: sorted(draft.outgoing),
    learners: sorted(draft.learners),
    learnersNext: sorted(draft.learnersNext),
    staging: sorted(draft.staging),
    witnesses: sorted(draft.witnesses),
    autoLeave: draft.autoLeave,
    removed: sorted(draft.removed),
    ...removedAddresses.length === 0 ? {} : { removedAddresses },
    addresses: [...draft.addresses]
      .map(([id, address]): MemberAddress => ({ id, address }))
      .sort((a, b) => a.id - b.id),
    storageIds: [...draft.storageIds]
      .map(([id, storageId]): MemberStorageId => ({ id, storageId }))
      .sort((a, b) => a.id - b.id),
    clusterId: draft.clusterId,
    ...draft.restoredThrough ? { restoredThrough: draft.restoredThrough } : {},
  };
}

function sorted(ids: ReadonlySet<MemberId>): MemberId[] {
  return [...ids].sort((a, b) => a - b);
}

function differences(
  before: readonly MemberId[],
  after: ReadonlySet<MemberId>,
): number {
  const old = new Set(before);
  let count = 0;
  for (const id of after) if (!old.has(id)) count++;
  for (const id of old) if (!after.has(id)) count++;
  return count;
}
