/**
 * Decides how a creation takes a name, and how a deletion frees it.
 *
 * @module
 */
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import { nameOption, phrase } from "../../util/phrase.ts";
import { abandonment, cancellation, removal } from "../list/changes.ts";
import {
  type CatalogEntry,
  type Draft,
  draftOf,
  isDraft,
  isEnding,
  numberOf,
} from "../list/entries.ts";
import { describePending, describeUnclaimed } from "../list/pending.ts";
import type { Entries } from "../list/view.ts";
import type { CreateGroupOptions } from "../types.ts";
import {
  type CallState,
  type CallStep,
  type Commit,
  commit,
  done,
  refuse,
  refuseExisting,
  refuseIfMoved,
  refuseIfMoving,
  waitFor,
} from "./step.ts";

/**
 * Returns a name's entry, unless it was created after `revision`. A late retry must
 * not affect a newer group with the same name.
 */
export function findAsOf(
  list: Entries,
  name: string,
  revision: number,
): CatalogEntry | undefined {
  const entry = list.all.get(name);
  return entry && entry.created <= revision ? entry : undefined;
}

/** Waits for a deletion or withdrawal of a name, or a restore that has reserved it. */
export function decideVacancy(
  { list }: CallState,
  name: string,
): CallStep<null> {
  const entry = list.all.get(name);
  if (entry?.stage === "reserved") {
    return waitFor("another call is restoring it");
  }
  if (isEnding(entry)) return waitForDeletion(entry);
  const isNew = entry?.stage === "requested" ||
    entry?.stage === "bootstrapping";
  return isNew && list.predatesRecovery(entry)
    ? waitFor("its earlier creation is being withdrawn")
    : done(null);
}

/**
 * Judges the result of a `request`. Is done if the call may use the name's group.
 *
 * @param unclaimed The unclaimed group that the request required to be gone.
 */
export function decideCreation(
  { list }: CallState,
  name: string,
  { force, ifMissing, succeeded, unclaimed }: CreateGroupOptions & Commit & {
    readonly unclaimed: ReturnType<Entries["unclaimed"]>[number] | undefined;
  },
): CallStep<null> {
  if (succeeded) return done(null);
  const moved = force ? undefined : refuseIfMoved(list.movedTo(name));
  if (moved) return moved;
  if (unclaimed && !list.all.has(name)) {
    return refuseExisting(`. ${describeUnclaimed(unclaimed)}`);
  }
  return ifMissing === true ? done(null) : refuseExisting();
}

/**
 * Waits until the group that `requested` lists runs on this host. Ends with
 * `undefined` if the group is deleted first.
 *
 * @param member The member that serves the name on this host.
 */
export function decideStart<Member>(
  { list }: CallState,
  requested: CatalogEntry | undefined,
  member: Member | undefined,
): CallStep<Member | undefined> {
  const entry = requested && findAsOf(list, requested.name, requested.created);
  if (entry === undefined || isEnding(entry)) return done(undefined);
  if (entry.stage !== "active") {
    return waitFor("it has not elected a leader yet");
  }
  return member ? done(member) : waitFor("this host has not started it yet");
}

/** Returns the draft that a selector such as `number:1000042` can cancel. */
export function findDraft(list: Entries, selector: string): Draft | undefined {
  return [...list.all.values()].filter(isDraft).find((draft) =>
    draft.stage !== "orphaned" && NUMBER_PREFIX + numberOf(draft) === selector
  );
}

/** Cancels a restore at an operator's request. */
export function decideCancellation(
  { committed }: CallState,
  draft: Draft,
): CallStep<null> {
  if (committed?.succeeded) return done(null);
  // Once a draft is accepted, the old group may be fenced, which is final.
  if (draft.stage === "restoring" && !committed) {
    return commit(cancellation(draft, "canceled"));
  }
  const reason = "it is too late to cancel this restore";
  return refuse("conflict", phrase`${reason}. ${describePending(draft) ?? ""}`);
}

/**
 * Judges the result of a `deletion`. Ends with the entry that is being deleted, by
 * this call or an earlier one, if it is still listed.
 */
export function decideDeletion(
  { list }: CallState,
  name: string,
  { revision, succeeded }: Commit,
): CallStep<CatalogEntry | undefined> {
  const entry = findAsOf(list, name, revision);
  const moving = succeeded ? undefined : refuseIfMoving(entry);
  return moving ?? done(isEnding(entry) ? entry : undefined);
}

/**
 * Follows a deletion until the name is free. The hosts free it once its group has
 * committed a fence. A forced deletion needs no fence, but every host instead.
 */
export function decideRemoval(
  { confirmed, list }: CallState,
  { created, name }: CatalogEntry,
  { isForced }: { readonly isForced: boolean },
): CallStep<null> {
  const entry = findAsOf(list, name, created);
  if (entry === undefined) return done(null);
  if (isForced && entry.stage === "deleting") return commit(abandonment(entry));
  if (!isForced || entry.stage !== "abandoned") return waitForDeletion(entry);
  // A host that joins from now on never starts the group.
  if (confirmed !== entry.revision) return { type: "confirm", entry };
  return commit(removal(entry, list.all.get(draftOf(name))));
}

function waitForDeletion({ stage }: CatalogEntry): CallStep<never> {
  return waitFor(
    stage === "abandoned"
      ? "a forced deletion has not finished, and has to be repeated"
      : phrase`the deletion waits for a quorum of the group. If the quorum is permanently lost, delete the group with ${
        nameOption("force")
      }`,
  );
}
