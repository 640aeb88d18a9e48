/**
 * The keys and records of the replicated list of groups. The list is stored in a
 * `KvMachine`, with a key for each name, for each group that has ended, and for
 * each recent idempotency key. `view.ts` reads them, and `changes.ts` writes them.
 *
 * An entry passes through three stages: a client requests the name, the leader
 * issues a number and chooses the initial members, and the new group becomes
 * active. Applications see only active groups, so until then the leader can
 * abandon an attempt and issue another number without losing a write.
 *
 * A deletion adds a second key to the name, because its command must not depend
 * on the entry. The name stays taken until the group can accept no more writes.
 *
 * A restore builds its group as a *draft*, under a hidden name. Once the draft is
 * accepted and any old group is fenced, one transaction gives it the real name.
 * A name that is being replaced therefore always has a complete group.
 *
 * A group that is moving to another cluster stays active, with its `MovePlan` in
 * the entry. `moves.ts` describes that protocol.
 *
 * The transaction that ends a group also records its `EndReason` under its number.
 * Hosts delete data only on such a record, and never because the list omits a
 * group: the list may be an old version, or may have lost entries in a recovery.
 * A recovery lists the data that it finds without an entry as *unclaimed*.
 *
 * All schemas are strict. A host that ignored a stage or field of a later release
 * could serve a group that has ended, or drop the field with its next change.
 *
 * @module
 */
import * as z from "zod/mini";
import { encodeCbor } from "../../codec/cbor.ts";
import { sha256 } from "../../codec/checksum.ts";
import type { GroupId } from "../../core/types.ts";
import type { InitialMember } from "../../host/options.ts";
import { reservedKey } from "../../machines/kv/key_order.ts";

/** The keys are reserved, so a program can keep its own in the same machine. */
export const CATALOG_PREFIX = reservedKey("groups/");
/** Number of the group that stores the catalog. */
export const CATALOG_GROUP: GroupId = 1;
/** The catalog issues only numbers above this one. */
export const ISSUED_ABOVE: GroupId = 1_000_000;

export const NAMES = `${CATALOG_PREFIX}names/`;
export const NAMES_END = `${CATALOG_PREFIX}names0`;
export const DELETIONS = `${CATALOG_PREFIX}deletions/`;
export const END_REASONS = `${CATALOG_PREFIX}fates/`;
/** Marks each moving name, so that a deletion is refused without reading its entry. */
export const MOVING = `${CATALOG_PREFIX}moving/`;
/** The deployment to which each name has moved, until the name is used again. */
export const MOVED = `${CATALOG_PREFIX}moved/`;
/** For each move to this cluster, the group that it has created, or `null`. */
export const ARRIVALS = `${CATALOG_PREFIX}arrivals/`;
/** Marks the number of each draft that a move has sent. Older hosts ignore it. */
export const ARRIVING = `${CATALOG_PREFIX}arriving/`;
/** The first term of the latest restored group of each name. */
export const TERMS = `${CATALOG_PREFIX}terms/`;
/**
 * Drafts sort before all other names, so that a witness that reads the list
 * page by page cannot miss a draft that is promoted between two pages.
 */
export const DRAFT_PREFIX = "\0";
/**
 * A receipt stores the result of a call with an idempotency key. Receipt keys
 * begin with the day, so that one key range holds all expired receipts.
 */
export const RECEIPTS = `${CATALOG_PREFIX}receipts/`;

const DAY_MS = 86_400_000;
/**
 * The days on which a receipt is looked for, relative to today. A key lasts for
 * 24 hours even if the hosts' clocks differ by up to a day.
 */
const RECEIPT_DAYS = [0, -1, -2, 1];

export const INITIAL_MEMBERS: z.ZodMiniType<InitialMember[]> = z.array(
  z.strictObject({
    id: z.int(),
    address: z.string(),
    role: z.optional(z.literal("witness")),
  }),
);

/** Identifies a move, the group that it fences, and its destination. */
export type MovePlan = z.infer<typeof MOVE_PLAN>;

export const MOVE_PLAN = z.strictObject({
  /** Unique. May end with `@` and the destination's revision when the move began. */
  id: z.string(),
  group: z.int(),
  /** The destination's deployment name. */
  to: z.string(),
  /** The destination's `clusterId`, which a restore changes even if `to` stays. */
  clusterId: z.int(),
});

export const STAGE = z.discriminatedUnion("stage", [
  z.strictObject({ stage: z.literal("requested") }),
  z.strictObject({
    stage: z.literal("bootstrapping"),
    group: z.int(),
    members: INITIAL_MEMBERS,
  }),
  z.strictObject({
    stage: z.literal("active"),
    group: z.int(),
    isRestored: z.optional(z.boolean()),
    move: z.optional(MOVE_PLAN),
    // The group of a canceled move waits to be replaced by an unfenced copy.
    isCanceled: z.optional(z.boolean()),
  }),
  // A name that has no group yet is reserved while its draft is being built.
  z.strictObject({ stage: z.literal("reserved") }),
  // The entry's name is the group's selector, and `owner` is the name it had.
  z.strictObject({
    stage: z.literal("unclaimed"),
    group: z.int(),
    owner: z.string(),
  }),
  // Only drafts have the remaining stages.
  z.strictObject({
    stage: z.literal("restoring"),
    group: z.int(),
    builder: z.int(),
  }),
  z.strictObject({
    stage: z.literal("accepted"),
    group: z.int(),
    firstTerm: z.int(),
    receipt: z.optional(z.strictObject({ key: z.string(), call: z.string() })),
  }),
]);

export type Stage = z.infer<typeof STAGE>;

/** The stages of a name that is being deleted. */
type DeletionStage =
  /**
   * The group keeps running until it commits a fence, which blocks all writes.
   */
  | { readonly stage: "deleting"; readonly group: GroupId }
  /** Forced deletion: the group is not fenced, so every host must confirm. */
  | { readonly stage: "abandoned"; readonly former: GroupId }
  /** No group can accept writes for the name, so it can be freed. */
  | { readonly stage: "deleted"; readonly former: GroupId | undefined };

export const DELETION = z.strictObject({ isForced: z.boolean() });

export const END_REASON = z.enum([
  "deleted",
  "replaced",
  "moved",
  "canceled",
  "abandoned",
]);

/**
 * Why a group has ended. One that never served is `canceled` by an operator, or
 * `abandoned` by the hosts.
 */
export type EndReason = z.infer<typeof END_REASON>;

export const RECEIPT = z.strictObject({
  call: z.string(),
  succeeded: z.boolean(),
});

/**
 * Returns true for the end reason of a group that has served. The others may
 * be wrong after a forced recovery, which also commits what a deposed leader has
 * proposed. Such a recovery withdraws them.
 */
export function isFinal(endReason: EndReason | undefined): boolean {
  return endReason === "deleted" || endReason === "replaced" ||
    endReason === "moved";
}

/** A call with an idempotency key. */
export interface KeyedCall {
  readonly key: string;
  /**
   * Describes the call, to distinguish a retry from a different call with the
   * same key.
   */
  readonly call: string;
  /** The time of the call, in milliseconds since 1970. */
  readonly now: number;
}

/** The result of the first call with an idempotency key. */
export type CatalogReceipt = z.infer<typeof RECEIPT> & {
  readonly revision: number;
};

/**
 * A draft that was begun before the cluster was recovered. It may have been
 * promoted by an entry that is lost, so its group must not get an end reason.
 */
type OrphanedStage = { readonly stage: "orphaned"; readonly former: GroupId };

/** A name in the catalog. */
export type CatalogEntry = (Stage | DeletionStage | OrphanedStage) & {
  readonly name: string;
  /**
   * The revision of the create request. Distinguishes groups that reuse a name.
   */
  readonly created: number;
  /** The revision of the last change. */
  readonly revision: number;
  /** Present while a move uploads this draft. */
  readonly isArriving?: true;
};

/** The entry of a group that has its name. */
export type ActiveEntry = CatalogEntry & { readonly stage: "active" };

/** The entry of a group that is being restored. */
export type Draft = CatalogEntry & {
  readonly stage: "restoring" | "accepted" | "orphaned";
};

/** Returns the number of an entry's group, unless it has none or must no longer run. */
export function groupOf(entry: CatalogEntry | undefined): GroupId | undefined {
  return entry !== undefined && "group" in entry ? entry.group : undefined;
}

/** Like {@linkcode groupOf}, but includes a group that must no longer run. */
export function numberOf(entry: CatalogEntry | undefined): GroupId | undefined {
  return entry && "former" in entry ? entry.former : groupOf(entry);
}

/** Returns true if an entry's group stays until it is deleted or replaced. */
export function isPermanent(
  entry: CatalogEntry,
): entry is CatalogEntry & { readonly stage: "active" | "unclaimed" } {
  return entry.stage === "active" || entry.stage === "unclaimed";
}

/** Returns true while a name's deletion is in progress. */
export function isEnding(
  entry: CatalogEntry | undefined,
): entry is CatalogEntry & DeletionStage {
  const stage = entry?.stage;
  return stage === "deleting" || stage === "abandoned" || stage === "deleted";
}

/** Returns the plan of an entry's move, even if it is canceled. */
export function moveOf(entry: CatalogEntry | undefined): MovePlan | undefined {
  return entry?.stage === "active" ? entry.move : undefined;
}

/**
 * Returns the keys under which a call's receipt may be stored, today's first.
 * They contain a hash, because an idempotency key can have any length.
 */
export function receiptKeys({ key, now }: KeyedCall): string[] {
  const hash = hashOf(key);
  return RECEIPT_DAYS.map((days) => dayPrefix(now, days) + hash);
}

/** Returns the key below which all receipts have expired. */
export function firstLiveReceipt(now: number): string {
  return dayPrefix(now, Math.min(...RECEIPT_DAYS));
}

export function hashOf(text: string): string {
  return sha256(encodeCbor(text)).toBase64().slice(0, 22);
}

function dayPrefix(now: number, days: number): string {
  const date = new Date(now + days * DAY_MS).toISOString().slice(0, 10);
  return `${RECEIPTS}${date}/`;
}

/** Returns the hidden name under which a group for `name` is restored. */
export function draftOf(name: string): string {
  return DRAFT_PREFIX + name;
}

/** Returns the name that applications use for a group, even if it is a draft. */
export function publicName(name: string): string {
  return name.startsWith(DRAFT_PREFIX) ? name.slice(DRAFT_PREFIX.length) : name;
}

/** Returns the name that the application knows an entry's group by. */
export function ownerOf(entry: CatalogEntry): string {
  return entry.stage === "unclaimed" ? entry.owner : publicName(entry.name);
}

/** Returns the name that a draft is going to take, or the name of an entry's draft. */
export function partnerOf(entry: CatalogEntry): string {
  const { name } = entry;
  return isDraft(entry) ? publicName(name) : draftOf(name);
}

export function isDraft(entry: CatalogEntry): entry is Draft {
  return entry.name.startsWith(DRAFT_PREFIX);
}
