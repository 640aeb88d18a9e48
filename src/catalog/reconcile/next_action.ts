/**
 * Decides what a host does with its own member of a group: start it, hand it to
 * the application, or delete its data. `local_groups.ts` performs the action.
 *
 * @module
 */
import type { MemberAddress, MemberId } from "../../core/types.ts";
import {
  type CatalogEntry,
  type EndReason,
  isFinal,
  isPermanent,
  ownerOf,
} from "../list/entries.ts";

/** What a host knows about a group. */
export interface LocalState {
  /** This host's id, in the catalog and in every group. */
  readonly id: MemberId;
  readonly isWitness: boolean;
  /** False while the list may be an old version that the host is replaying. */
  readonly isCurrent: boolean;
  /** `undefined` if no entry lets the group run. */
  readonly entry: CatalogEntry | undefined;
  /** Set only for a group without an entry that has data or a step here. */
  readonly endReason: EndReason | undefined;
  /** True if an entry still has the number of a group that must not run. */
  readonly isEnding: boolean;
  readonly hasData: boolean;
  /** True if a start or deletion is queued or running. A start creates data. */
  readonly hasStep: boolean;
  /** True if a call on this host is building the group as a draft. */
  readonly isBuilding: boolean;
  /** How far the member has come. `undefined` until it has started. */
  readonly phase: "started" | "adopted" | "serving" | undefined;
  /** True if a stale read would find a restored group empty. */
  readonly isLoading: boolean;
  /** True if the group is moving, and the member has not applied its fence. */
  readonly awaitsFence: boolean;
}

export type GroupAction =
  | { readonly type: "wait" }
  /**
   * Starts the member. With `members`, it bootstraps a new group. Otherwise it
   * resumes its data, or begins empty and catches up from a leader.
   */
  | {
    readonly type: "start";
    readonly name: string;
    readonly members?: readonly MemberAddress[];
  }
  /**
   * Keeps the group's members in sync from now on. Only a `serving` group is
   * announced to the application.
   */
  | { readonly type: "adopt"; readonly phase: "adopted" | "serving" }
  | { readonly type: "delete" }
  /** Keeps the data, and tells the operator that nothing explains it. */
  | { readonly type: "report" }
  /** The group needs no more work until the list changes. */
  | { readonly type: "settle" };

const WAIT: GroupAction = { type: "wait" };

export function nextAction(state: LocalState): GroupAction {
  const { awaitsFence, entry, isLoading, isWitness, phase } = state;
  if (entry === undefined) return nextForUnlisted(state);
  if (phase === undefined) return nextForUnstarted(entry, state);
  // A recovery may have lost the fence, while the destination serves the group.
  if (awaitsFence) return WAIT;
  if (entry.stage === "active" && (isWitness || phase === "serving")) {
    return entry.isCanceled ? WAIT : { type: "settle" };
  }
  if (isWitness || phase !== "started") return WAIT;
  if (!isPermanent(entry) || isLoading) return WAIT;
  const isServed = entry.stage !== "unclaimed";
  return { type: "adopt", phase: isServed ? "serving" : "adopted" };
}

function nextForUnstarted(entry: CatalogEntry, state: LocalState): GroupAction {
  const { hasData, id, isCurrent } = state;
  const start = { type: "start", name: ownerOf(entry) } as const;
  // On the host that builds a draft, the data may be incomplete, so only the
  // restoring call starts that member.
  if (entry.stage === "restoring") {
    return isCurrent && entry.builder !== id ? start : WAIT;
  }
  if (entry.stage === "bootstrapping") {
    const isChosen = entry.members.some((one) => one.id === id);
    return isCurrent && isChosen ? { ...start, members: entry.members } : WAIT;
  }
  // Never bootstrap an active group again: it would start empty.
  return isCurrent || hasData ? start : WAIT;
}

/** Data is deleted only if the catalog records the end reason of its group. */
function nextForUnlisted(state: LocalState): GroupAction {
  const { endReason, hasData, hasStep, isCurrent, isEnding, isWitness } = state;
  if (state.isBuilding) return WAIT;
  if (!hasData && !hasStep) return { type: "settle" };
  if (isFinal(endReason)) return { type: "delete" };
  if (!isCurrent) return WAIT;
  // A witness has no data from which a lost group could be recovered.
  if (endReason !== undefined || isWitness) return { type: "delete" };
  return hasData && !isEnding ? { type: "report" } : WAIT;
}
