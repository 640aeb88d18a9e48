/**
 * Decides the steps of a move, in its destination and in its source. `../moves.ts`
 * describes the protocol.
 *
 * @module
 */
import * as z from "zod/mini";
import { beginMove, cancelMove, finishMove } from "../list/changes.ts";
import {
  type ActiveEntry,
  type CatalogEntry,
  draftOf,
  groupOf,
  moveOf,
  type MovePlan,
} from "../list/entries.ts";
import { describePending, describeUnclaimed } from "../list/pending.ts";
import type { Entries } from "../list/view.ts";
import { phrase } from "../../util/phrase.ts";
import {
  type CallState,
  type CallStep,
  commit,
  done,
  refuse,
  refuseExisting,
} from "./step.ts";

/** What a destination knows about a move. */
export type MoveArrival = z.infer<typeof ARRIVAL>;

export const ARRIVAL = z.object({
  deployment: z.string(),
  clusterId: z.optional(z.int()),
  /**
   * `unknown` means that this is the wrong cluster, that a recovery has lost the
   * decision, or that the group has been deleted since it arrived.
   */
  verdict: z.enum(["awaited", "restoring", "arrived", "refused", "unknown"]),
  hasName: z.boolean(),
  /** True if the name has got a group from a backup, which may be the moving one. */
  hasCopy: z.boolean(),
  /** The mover of the previous release requires this field. */
  isRecovered: z.boolean(),
  /** The deployment to which this one has moved the name, or is moving it. */
  movedTo: z.optional(z.string()),
  /** Describes an unclaimed copy of the name, which may be the one that arrived. */
  unclaimed: z.optional(z.string()),
});

/** The identity of the cluster that decides. */
export interface OwnCluster {
  readonly deployment: string;
  readonly clusterId: number;
}

// The destination.

/**
 * Returns false in the wrong cluster, and in one that may have decided the plan
 * in entries that it has lost. A repair keeps the cluster's identity.
 */
export function mayDecide(
  list: Entries,
  name: string,
  { clusterId, id, to }: MovePlan,
  cluster: OwnCluster,
): boolean {
  const revision = Number(id.split("@")[1] ?? list.revision);
  return to === cluster.deployment && clusterId === cluster.clusterId &&
    !list.predatesRecovery({ revision }) && list.unclaimed(name).length === 0;
}

/** Checks that the name is free, before the source is fenced. */
export function decideAdmission(
  { list }: CallState,
  name: string,
): CallStep<null> {
  const [unclaimed] = list.unclaimed(name);
  const entry = list.all.get(name) ?? unclaimed;
  if (entry === undefined) return done(null);
  const hint = entry === unclaimed
    ? describeUnclaimed(unclaimed)
    : describePending(list.all.get(draftOf(name)) ?? entry);
  const advice = hint ??
    "If a recovery of the source has revived a group that had moved, delete the source's copy. If the destination's group is obsolete, delete that one and try again. Otherwise, choose another destination";
  return refuseExisting(phrase` in the destination. ${advice}`);
}

/** Returns the facts from which a mover concludes where the group has to serve. */
export function describeArrival(
  list: Entries,
  name: string,
  plan: MovePlan,
  cluster: OwnCluster,
): MoveArrival {
  const entry = list.all.get(name);
  const hasName = entry?.stage === "active";
  // A group that is leaving under this plan is the source's, or a backup of it.
  const isSource = moveOf(entry)?.id === plan.id;
  const onward = hasName && !entry.isCanceled && !isSource
    ? entry.move
    : undefined;
  // Recoveries can revive two opposite moves. If each had to wait for the deletion
  // of the other's group, neither could be canceled.
  const isLeaving = hasName && onward && list.predatesRecovery(entry);
  return {
    ...cluster,
    verdict: findVerdict(list, name, plan, cluster),
    hasName: hasName && !isLeaving,
    hasCopy: hasName && entry.isRestored === true && !isSource ||
      list.hasMovedSince(name, plan),
    movedTo: onward?.to ?? list.movedTo(name),
    isRecovered: list.predatesRecovery({ revision: 0 }),
    unclaimed: list.unclaimed(name).map(describeUnclaimed)[0],
  };
}

function findVerdict(
  list: Entries,
  name: string,
  plan: MovePlan,
  cluster: OwnCluster,
): MoveArrival["verdict"] {
  const group = list.arrivalOf(plan);
  const draft = groupOf(list.all.get(draftOf(name)));
  if (group === null) return "refused";
  if (group === undefined) {
    if (!mayDecide(list, name, plan, cluster)) return "unknown";
    return draft === undefined ? "awaited" : "restoring";
  }
  if (group === draft) return "restoring";
  const [entry, endReason] = [list.all.get(name), list.endReasonOf(group)];
  const isServed = entry?.stage === "active" && entry.group === group;
  return isServed || endReason === "replaced" || endReason === "moved"
    ? "arrived"
    : "unknown";
}

// The source.

/** Returns the entry of a group whose move has been neither finished nor canceled. */
export function findMoving(
  list: Entries,
  name: string,
  { id }: MovePlan,
): ActiveEntry | undefined {
  const entry = list.all.get(name);
  const isOwn = entry?.stage === "active" && entry.move?.id === id;
  return isOwn && !entry.isCanceled ? entry : undefined;
}

/** Records a plan, or ends with the one that another mover recorded first. */
export function decideBegin(
  { committed, list }: CallState,
  name: string,
  plan: MovePlan,
): CallStep<MovePlan> {
  if (committed?.succeeded) return done(plan);
  const entry = list.all.get(name);
  const other = moveOf(entry);
  if (other !== undefined) return done(other);
  const [unclaimed] = list.unclaimed(name);
  if (unclaimed) return refuse("conflict", describeUnclaimed(unclaimed));
  if (entry?.stage === "active" && entry.group === plan.group && !committed) {
    return commit(beginMove(entry, plan));
  }
  return refuse("conflict", "another call is restoring, deleting or moving it");
}

/** `plan.to` is the destination's current name, which a recovery may have changed. */
export function decideFinish(
  { committed, list }: CallState,
  name: string,
  plan: MovePlan,
): CallStep<null> {
  const entry = findMoving(list, name, plan);
  if (entry && !committed) return commit(finishMove(entry, plan.to));
  if (list.endReasonOf(plan.group) === "moved") return done(null);
  return refuse(
    "conflict",
    `"${plan.to}" serves it, but the source has canceled the move by force, or has lost it in a recovery. Both clusters may accept writes, so delete the group in one of them`,
  );
}

/** Marks a move as canceled, after which the hosts roll it back. */
export function decideCancel(
  { committed, list }: CallState,
  name: string,
  plan: MovePlan,
): CallStep<null> {
  const entry = findMoving(list, name, plan);
  if (entry && !committed) return commit(cancelMove(entry));
  const [unclaimed] = list.unclaimed(name);
  if (unclaimed && moveOf(list.all.get(name))?.id === plan.id) {
    const reason = "the move is canceled, but the group stays fenced";
    return refuse("conflict", `${reason}. ${describeUnclaimed(unclaimed)}`);
  }
  if (list.endReasonOf(plan.group) !== "moved") return done(null);
  return refuse("conflict", "another call has finished the move");
}

/**
 * Returns an entry's move if it is canceled, and no host is restoring its group.
 * An unclaimed copy may come from an earlier rollback, and have had writes since.
 */
export function findRollback(
  list: Entries,
  entry: CatalogEntry,
): MovePlan | undefined {
  const isCanceled = entry.stage === "active" && entry.isCanceled;
  if (!isCanceled || list.all.has(draftOf(entry.name))) return;
  return list.unclaimed(entry.name).length === 0 ? entry.move : undefined;
}
