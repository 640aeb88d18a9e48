/**
 * Decides how an unfinished creation, restore, move or deletion advances. Every
 * host decides for itself, and `stages.ts` performs the step.
 *
 * @module
 */
import type { GroupStatus } from "../../contracts/status.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import type { KvCommand } from "../../machines/kv/types.ts";
import * as changes from "../list/changes.ts";
import {
  type CatalogEntry,
  type Draft,
  isDraft,
  isEnding,
} from "../list/entries.ts";
import {
  type CatalogStatus,
  hasBootstrapped,
  nextAttempt,
} from "./bootstrap.ts";

/** What a host knows about an entry. All of it refers to one version of the list. */
export interface EntryState {
  readonly entry: CatalogEntry;
  /** For a draft, the entry of the name that it will take. Otherwise, the name's draft. */
  readonly partner: CatalogEntry | undefined;
  readonly catalog: CatalogStatus;
  /** The status of this host's member of the entry's group, if it has started. */
  readonly own: GroupStatus | undefined;
  /** True if this host has started its member of the partner's group. */
  readonly runsPartner: boolean;
  /** The initial members that cannot start the group. */
  readonly failed: readonly MemberId[];
  /** True if a call on this host is building the entry's group. */
  readonly isBuilding: boolean;
  readonly predatesRecovery: boolean;
  /** The entry's group, if it has data here that a recovery has failed to list. */
  readonly missed: GroupId | undefined;
}

/** A step with a `command` proposes it last, and only if the rest has succeeded. */
export type EntryStep =
  | { readonly type: "wait" }
  /** Fences the entry's group for its move. */
  | { readonly type: "fenceMove" }
  | { readonly type: "propose"; readonly command: KvCommand }
  /** Records the name in the entry's group. */
  | { readonly type: "recordName"; readonly command: KvCommand }
  /** Fences the entry's group for good. */
  | { readonly type: "fence"; readonly command: KvCommand }
  /** Confirms the quorum of a draft, and then fences its partner's group for good. */
  | { readonly type: "switch"; readonly command: KvCommand }
  /** Asks the host at `address` about a draft. Succeeds if it has abandoned it. */
  | {
    readonly type: "askBuilder";
    readonly address: string;
    readonly command: KvCommand;
  };

const WAIT: EntryStep = { type: "wait" };

export function nextStep(state: EntryState): EntryStep {
  const { entry, missed, own, partner } = state;
  if (missed !== undefined) return propose(changes.lateRescue(entry, missed));
  if (isDraft(entry)) return nextDraftStep(entry, state);
  switch (entry.stage) {
    case "requested":
    case "bootstrapping":
      return nextCreationStep(state);
    case "active":
      // The mover may have died, or a recovery may have lost the fence.
      return entry.move && own ? { type: "fenceMove" } : WAIT;
    case "deleting":
      // Only the group's own quorum can fence it. Its voters may differ from the
      // catalog's, and may be partitioned from them.
      return own
        ? { type: "fence", command: changes.removal(entry, partner) }
        : WAIT;
    case "deleted":
      return propose(changes.removal(entry, partner));
    // These wait for their draft, for the forcing call, and for an operator.
    case "reserved":
    case "abandoned":
    case "unclaimed":
      return WAIT;
  }
}

function nextCreationStep(state: EntryState): EntryStep {
  const { catalog, entry, failed, own, predatesRecovery } = state;
  const isDone = entry.stage === "bootstrapping" && own && hasBootstrapped(own);
  const command = isDone
    ? changes.activation(entry, entry.group)
    : nextAttempt(entry, catalog, failed);
  if (command === undefined) return WAIT;
  if (predatesRecovery) return propose(changes.withdrawal(entry));
  // The name precedes every write, so that a recovery can identify the data
  // without the catalog.
  return { type: isDone ? "recordName" : "propose", command };
}

/** Promotes or cancels a draft, so that no restore depends on its caller. */
function nextDraftStep(draft: Draft, state: EntryState): EntryStep {
  const { catalog: { id, members, role }, own, partner } = state;
  // The deletion of the name removes the draft too.
  if (isEnding(partner)) return WAIT;
  if (draft.stage === "accepted") {
    const command = changes.promotion(draft, partner);
    if (partner?.stage !== "active") return propose(command);
    return own && state.runsPartner ? { type: "switch", command } : WAIT;
  }
  const command = changes.cancellation(draft, "abandoned");
  if (draft.stage === "orphaned") return propose(command);
  if (draft.builder === id) return state.isBuilding ? WAIT : propose(command);
  if (role !== "leader") return WAIT;
  const { address } = members.find((one) => one.id === draft.builder) ?? {};
  return address === undefined
    ? propose(command)
    : { type: "askBuilder", address, command };
}

function propose(command: KvCommand): EntryStep {
  return { type: "propose", command };
}
