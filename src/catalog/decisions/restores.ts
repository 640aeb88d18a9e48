/**
 * Decides whether a restore may take a name, and when its draft is accepted.
 *
 * @module
 */
import type { GroupId, MemberId, Term } from "../../core/types.ts";
import { acceptance, drafting } from "../list/changes.ts";
import {
  type Draft,
  draftOf,
  groupOf,
  isEnding,
  type KeyedCall,
  type MovePlan,
} from "../list/entries.ts";
import { describeUnclaimed } from "../list/pending.ts";
import type { Entries } from "../list/view.ts";
import { nameOption, phrase } from "../../util/phrase.ts";
import {
  type CallRefusal,
  type CallState,
  type CallStep,
  commit,
  done,
  refuse,
  refuseExisting,
  refuseIfMoved,
  refuseIfMoving,
} from "./step.ts";

/**
 * Why a backup is restored. `isForced` overrides the signs that another cluster
 * serves the name.
 */
export type RestorePurpose =
  /** An operator takes a free name. */
  | { readonly kind: "new"; readonly isForced: boolean }
  /** An operator replaces a name's group. */
  | { readonly kind: "replace"; readonly isForced: boolean }
  /** The destination of a move receives the group that the move has fenced. */
  | { readonly kind: "arrival"; readonly move: MovePlan }
  /** The source of a canceled move replaces the fenced group with its copy. */
  | { readonly kind: "rollback"; readonly move: MovePlan };

/** One attempt at a restore. `group` is the number of its draft. */
export type Restore = RestorePurpose & {
  readonly name: string;
  readonly group: GroupId;
};

/** Returns true for the kinds that take the place of an existing group. */
export function isReplacing({ kind }: RestorePurpose): boolean {
  return kind === "replace" || kind === "rollback";
}

/** Returns true while another call creates, restores or deletes a name. */
export function isBusy(list: Entries, name: string): boolean {
  const { stage = "active" } = list.all.get(name) ?? {};
  return stage !== "active" || list.all.has(draftOf(name));
}

/** Begins a draft. Ends with its revision, or `undefined` if another call came first. */
export function decideDraft(
  { committed, list }: CallState,
  restore: Restore,
  builder: MemberId,
): CallStep<number | undefined> {
  const { group, name } = restore;
  if (committed?.succeeded) return done(committed.revision);
  if (committed || isBusy(list, name)) return done(undefined);
  const old = list.all.get(name);
  const isArriving = restore.kind === "arrival";
  const mayHaveMoved = isArriving || restore.kind === "rollback" ||
    restore.isForced;
  const stage = { stage: "restoring", builder, group } as const;
  return refuseIfMoved(mayHaveMoved ? undefined : list.movedTo(name)) ??
    refuseIfMoving(old) ?? checkOld(restore, groupOf(old)) ??
    commit(drafting(name, old, stage, { isArriving, mayHaveMoved }));
}

/** Returns a refusal unless this kind of restore may take the place of `old`. */
function checkOld(restore: Restore, old?: GroupId): CallRefusal | undefined {
  if (old === undefined) {
    if (!isReplacing(restore)) return;
    return refuse(
      "unknownGroup",
      phrase`this cluster has no group with this name, so there is nothing to replace. To create it, leave out ${
        nameOption("replace")
      }`,
    );
  }
  switch (restore.kind) {
    case "new":
      return refuseExisting(
        phrase`. To replace it, and lose all writes that are not in the backup, use ${
          nameOption("replace")
        }`,
      );
    case "replace":
      return undefined;
    case "arrival":
      return refuseExisting();
    case "rollback":
      // Another host may have finished the rollback, and accepted writes since.
      return old === restore.move.group ? undefined : refuseExisting();
  }
}

/**
 * Describes the unclaimed copy whose name a backup of another group would take. It
 * may come from an earlier run of the same restore, and have had writes since.
 */
export function findHidden(
  list: Entries,
  restore: Restore,
  backedUp: GroupId,
): string | undefined {
  if (restore.kind !== "new" || restore.isForced) return;
  const copies = list.unclaimed(restore.name);
  if (copies.some(({ group }) => group === backedUp)) return;
  return copies.map(describeUnclaimed)[0];
}

/** Returns a refusal once a restore's draft can no longer be accepted. */
export function refuseIfLost(
  list: Entries,
  restore: Restore,
): CallRefusal | undefined {
  if (findOwnDraft(list, restore)) return refuseIfDecided(list, restore);
  return refuseCanceled(list, restore);
}

/** Accepts a complete draft. From then on, any host can finish the restore. */
export function decideAcceptance(
  { committed, list }: CallState,
  restore: Restore,
  { firstTerm, keyed }: { firstTerm: Term; keyed: KeyedCall | undefined },
): CallStep<null> {
  // The transaction also succeeds if it finds the move decided, and does nothing.
  if (committed?.succeeded) return refuseIfDecided(list, restore) ?? done(null);
  const draft = findOwnDraft(list, restore);
  if (committed || !draft) return refuseCanceled(list, restore);
  const arrival = restore.kind === "arrival" ? restore.move : undefined;
  return commit(acceptance(draft, firstTerm, { arrival, keyed }));
}

function findOwnDraft(
  { all }: Entries,
  { group, name }: Restore,
): Draft & { readonly stage: "restoring" } | undefined {
  const draft = all.get(draftOf(name));
  const isOwn = draft?.stage === "restoring" && draft.group === group;
  return isOwn && !isEnding(all.get(name)) ? draft : undefined;
}

function refuseCanceled(list: Entries, { group }: Restore): CallRefusal {
  return list.endReasonOf(group) === "abandoned"
    ? refuse(
      "unreachable",
      "The catalog's leader has canceled the restore, because this host did not respond",
    )
    : refuse(
      "groupDeleted",
      "The restore was canceled, or its name was deleted",
    );
}

/** Returns a refusal if this cluster has decided a move without this draft. */
function refuseIfDecided(
  list: Entries,
  restore: Restore,
): CallRefusal | undefined {
  if (restore.kind !== "arrival") return;
  const decided = list.arrivalOf(restore.move);
  if (decided === undefined || decided === restore.group) return;
  return refuse("conflict", "Another call has finished or canceled the move");
}
