/**
 * The replicated list of groups, and the commands that change it. The list is
 * stored in a `KvMachine`, with a key for each name, for each group that has
 * ended, and for each recent idempotency key.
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
 * The transaction that ends a group also records its `Fate` under its number.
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
import { decodeCbor, encodeCbor } from "../../codec/cbor.ts";
import { sha256 } from "../../codec/checksum.ts";
import {
  fateOfIssued,
  issuedKey,
  upgradeCatalogRecord,
} from "../../codec/format_1.ts";
import { newerFormat } from "../../codec/minor_release.ts";
import { parseWith } from "../../codec/parse.ts";
import type { RaftError } from "../../contracts/errors.ts";
import type { GroupId, Term } from "../../core/types.ts";
import type { InitialMember } from "../../host/options.ts";
import { reservedKey } from "../../machines/kv/key_order.ts";
import type { KvMachine } from "../../machines/kv/machine.ts";
import type {
  KvCommand,
  KvItem,
  KvQuery,
  KvTxn,
} from "../../machines/kv/types.ts";
import { MIN_SKIP } from "../../codec/recovery_term.ts";
import { toBase64 } from "../../util/bytes.ts";
import { NUMBER_PREFIX } from "../../util/group_selector.ts";

/** The keys are reserved, so a program can keep its own in the same machine. */
const CATALOG_PREFIX = reservedKey("groups/");
/** Number of the group that stores the catalog. */
export const CATALOG_GROUP: GroupId = 1;
/** The catalog issues only numbers above this one. */
export const ISSUED_ABOVE: GroupId = 1_000_000;

const NAMES = `${CATALOG_PREFIX}names/`;
const NAMES_END = `${CATALOG_PREFIX}names0`;
const DELETIONS = `${CATALOG_PREFIX}deletions/`;
const FATES = `${CATALOG_PREFIX}fates/`;
/** Marks each moving name, so that a deletion is refused without reading its entry. */
const MOVING = `${CATALOG_PREFIX}moving/`;
/** The deployment to which each name has moved, until the name is used again. */
const MOVED = `${CATALOG_PREFIX}moved/`;
/** For each move to this cluster, the group that it has created, or `null`. */
const ARRIVALS = `${CATALOG_PREFIX}arrivals/`;
/** The first term of the latest restored group of each name. */
const TERMS = `${CATALOG_PREFIX}terms/`;
/**
 * Drafts sort before all other names, so that a witness that reads the list
 * page by page cannot miss a draft that is promoted between two pages.
 */
export const DRAFT_PREFIX = "\0";
/**
 * A receipt stores the result of a call with an idempotency key. Receipt keys
 * begin with the day, so that one key range holds all expired receipts.
 */
const RECEIPTS = `${CATALOG_PREFIX}receipts/`;

const DAY_MS = 86_400_000;
/**
 * The days on which a receipt is looked for, relative to today. A key lasts for
 * 24 hours even if the hosts' clocks differ by up to a day.
 */
const RECEIPT_DAYS = [0, -1, -2, 1];
const MAX_DROPPED_RECEIPTS = 16;

/** A trivial query, used as a read barrier. */
export const ANY_QUERY: KvQuery = { type: "get", key: NAMES };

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
  id: z.string(),
  group: z.int(),
  /** The destination's deployment name. */
  to: z.string(),
  /** The destination's `clusterId`, which a restore changes even if `to` stays. */
  clusterId: z.int(),
});

const STAGE = z.discriminatedUnion("stage", [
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

type Stage = z.infer<typeof STAGE>;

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

const DELETION = z.strictObject({ isForced: z.boolean() });

const FATE = z.enum(["deleted", "replaced", "moved", "canceled", "abandoned"]);

/**
 * Why a group has ended. One that never served is `canceled` by an operator, or
 * `abandoned` by the hosts.
 */
export type Fate = z.infer<typeof FATE>;

const RECEIPT = z.strictObject({ call: z.string(), succeeded: z.boolean() });

/**
 * Returns true for the fate of a group that has served. The other fates may be
 * wrong after a forced recovery, which also commits what a deposed leader has
 * proposed. Such a recovery withdraws them.
 */
export function isFinal(fate: Fate | undefined): boolean {
  return fate === "deleted" || fate === "replaced" || fate === "moved";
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
 * promoted by an entry that is lost, so its group must not get a fate.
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
};

/** The entry of a group that has its name. */
export type ActiveEntry = CatalogEntry & { readonly stage: "active" };

/** The entry of a group that is being restored. */
export type Draft = CatalogEntry & {
  readonly stage: "restoring" | "accepted" | "orphaned";
};

interface EntryListener {
  /** Receives a name's new entry, or `undefined` if the name has left the list. */
  changed(name: string, entry: CatalogEntry | undefined): void;
  /** Called when a read finds a record of a later release. */
  failed(error: RaftError): void;
}

/**
 * This host's applied view of the catalog's entries. A read that finds a record of
 * a later release throws `unsupportedFormat`. With a listener, the entries instead
 * keep their last readable version, as if the member had stopped there.
 */
export class Entries {
  readonly #machine: KvMachine;
  readonly #listener: EntryListener | undefined;
  readonly #all = new Map<string, CatalogEntry>();
  /** The revision that `#all` reflects. */
  #revision = 0;
  #version = 0;
  #failure: RaftError | undefined;

  /** @param listener Notified when a read finds a changed or unknown entry. */
  constructor(machine: KvMachine, listener?: EntryListener) {
    this.#listener = listener;
    this.#machine = machine;
  }

  /** The revision of the list, which grows with every change. */
  get revision(): number {
    return this.#machine.revision;
  }

  /**
   * Grows when an entry changes. Unlike {@linkcode revision}, it ignores writes
   * to the application's own keys.
   */
  get version(): number {
    this.#refresh();
    return this.#version;
  }

  /** The entries by name, in no particular order. The map changes in place. */
  get all(): ReadonlyMap<string, CatalogEntry> {
    this.#refresh();
    return this.#all;
  }

  /** @throws {RaftError} `unsupportedFormat` if the view has stopped advancing. */
  requireReadable(): void {
    this.#refresh();
    if (this.#failure !== undefined) throw this.#failure;
  }

  /** Yields the names in order, beginning at `from`. */
  *names(from = ""): Generator<string> {
    const range = { key: NAMES + from, end: NAMES_END };
    for (const { key } of this.#machine.entries(range)) {
      yield key.slice(NAMES.length);
    }
  }

  /**
   * Returns the names that have changed after a revision, or `null` if the
   * machine's history does not reach back that far.
   */
  changedAfter(revision: number): Set<string> | null {
    const prefix = CATALOG_PREFIX;
    const history = this.#machine.changesAfter(revision, { prefix });
    if (history === null) return null;
    const names = new Set<string>();
    for (const change of [...history].flatMap(({ changes }) => changes)) {
      const { key } = change.type === "put" ? change.item : change;
      const keys = [NAMES, DELETIONS].find((one) => key.startsWith(one));
      if (keys !== undefined) names.add(key.slice(keys.length));
    }
    return names;
  }

  /** Every recovery skips at least `MIN_SKIP` revisions of a catalog. */
  predatesRecovery({ revision }: Pick<CatalogEntry, "revision">): boolean {
    return this.revision - revision >= MIN_SKIP;
  }

  /** Returns why a group has ended, if it has. Numbers are never reused. */
  fateOf(group: GroupId): Fate | undefined {
    const item = this.#itemAt(FATES + group);
    if (item) return this.#parse(FATE, item);
    const mark = this.#itemAt(CATALOG_PREFIX + issuedKey(group));
    if (mark === null) return undefined;
    // A view that has stopped advancing may be missing the group's entry.
    this.requireReadable();
    for (const entry of this.#all.values()) {
      const kept = entry.stage === "orphaned" ? entry.former : groupOf(entry);
      if (kept === group) return undefined;
    }
    return fateOfIssued(mark.value);
  }

  /**
   * Returns the command that lists the group of an unfinished creation or restore
   * as unclaimed, if a recovery of format 1 has not. The group may have served.
   *
   * @param stored The groups whose data has survived on this host.
   */
  lateRescue(
    entry: CatalogEntry,
    stored: ReadonlySet<GroupId>,
  ): KvTxn | undefined {
    const group = numberOf(entry);
    if (group === undefined || !stored.has(group)) return undefined;
    const isUnfinished = entry.stage === "orphaned" ||
      entry.stage === "bootstrapping" && this.predatesRecovery(entry);
    const isMissed = isUnfinished && !this.all.has(NUMBER_PREFIX + group) &&
      this.#itemAt(CATALOG_PREFIX + issuedKey(group)) !== null &&
      this.fateOf(group) === undefined;
    if (!isMissed) return undefined;
    return ifUnchanged(entry, [rescue(group, ownerOf(entry), entry)]);
  }

  /** Returns the entries of the unclaimed groups. */
  unclaimed(): (CatalogEntry & { readonly stage: "unclaimed" })[] {
    const found = [];
    for (const name of this.names(NUMBER_PREFIX)) {
      if (!name.startsWith(NUMBER_PREFIX)) break;
      found.push(this.all.get(name));
    }
    return found.filter((entry) => entry?.stage === "unclaimed");
  }

  /** Returns the first term of the latest restored group of a name, or 0. */
  restoredTerm(name: string): Term {
    const item = this.#itemAt(TERMS + hashOf(name));
    return item === null ? 0 : this.#parse(z.int(), item);
  }

  /** Returns the deployment to which a free name has moved, if it has. */
  movedTo(name: string): string | undefined {
    const item = this.#itemAt(MOVED + hashOf(name));
    return item ? this.#parse(z.string(), item) : undefined;
  }

  /** Returns the group that a move has created here, or `null` if it is refused. */
  arrivalOf({ id }: MovePlan): GroupId | null | undefined {
    const item = this.#itemAt(ARRIVALS + id);
    if (item) return this.#parse(z.nullable(z.int()), item);
  }

  /** Returns true if a name has moved away since a move to this cluster was decided. */
  hasMovedSince(name: string, { id }: MovePlan): boolean {
    const moved = this.#itemAt(MOVED + hashOf(name))?.revision ?? 0;
    return moved > (this.#itemAt(ARRIVALS + id)?.revision ?? Infinity);
  }

  /** Returns the receipt of a call, if its change has been applied. */
  receiptOf(call: KeyedCall): CatalogReceipt | undefined {
    const item = receiptKeys(call).map((key) => this.#itemAt(key))
      .find((item) => item !== null);
    if (!item) return undefined;
    return { ...this.#parse(RECEIPT, item), revision: item.revision };
  }

  /**
   * Returns the keys of a few expired receipts to delete. A call deletes more
   * receipts than it adds, so they cannot pile up.
   */
  expiredReceipts(now: number): string[] {
    const end = dayPrefix(now, Math.min(...RECEIPT_DAYS));
    const keys: string[] = [];
    for (const { key } of this.#machine.entries({ key: RECEIPTS, end })) {
      if (keys.push(key) === MAX_DROPPED_RECEIPTS) break;
    }
    return keys;
  }

  #itemAt(key: string): KvItem | null {
    const answer = this.#machine.query({ type: "get", key });
    return answer.type === "get" ? answer.item : null;
  }

  #parse<T>(schema: z.ZodMiniType<T>, { key, value }: KvItem): T {
    try {
      return parseWith(schema, upgradeCatalogRecord(decodeCbor(value)));
    } catch {
      const record = JSON.stringify(key.slice(CATALOG_PREFIX.length));
      this.#failure = newerFormat("Cannot read the catalog", record);
      this.#listener?.failed(this.#failure);
      throw this.#failure;
    }
  }

  #refresh(): void {
    if (this.revision === this.#revision || this.#failure) return;
    const names = this.changedAfter(this.#revision) ??
      new Set([...this.#all.keys(), ...this.names()]);
    const read = new Map<string, CatalogEntry | undefined>();
    try {
      for (const name of names) read.set(name, this.#readEntry(name));
    } catch (error) {
      if (this.#listener && error === this.#failure) return;
      throw error;
    }
    this.#revision = this.revision;
    for (const [name, entry] of read) {
      if (entry === this.#all.get(name)) continue;
      if (entry === undefined) this.#all.delete(name);
      else this.#all.set(name, entry);
      this.#version++;
      this.#listener?.changed(name, entry);
    }
  }

  #readEntry(name: string): CatalogEntry | undefined {
    const item = this.#itemAt(NAMES + name);
    if (item === null) return undefined;
    const deletion = this.#itemAt(DELETIONS + name);
    const { revision } = deletion ?? item;
    const known = this.#all.get(name);
    const predatesRecovery = this.predatesRecovery({ revision });
    const isStable = known?.stage === "active" && !known.isCanceled ||
      !predatesRecovery;
    if (known?.revision === revision && isStable) return known;
    const common = { name, created: item.created, revision };
    const stage = this.#parse(STAGE, item);
    const isDraftStage = stage.stage === "restoring" ||
      stage.stage === "accepted";
    if (isDraftStage && predatesRecovery) {
      return { stage: "orphaned", former: stage.group, ...common };
    }
    // The lost entries may have revived the group, and moved it after all. So the
    // destination has to be asked again.
    if (stage.stage === "active" && predatesRecovery) delete stage.isCanceled;
    if (deletion === null) return { ...stage, ...common };
    const { isForced } = this.#parse(DELETION, deletion);
    // Nothing to fence: the group is not active, or a restore or forced new
    // cluster has replaced its old members.
    if (stage.stage !== "active" || predatesRecovery) {
      const former = "group" in stage ? stage.group : undefined;
      return { stage: "deleted", former, ...common };
    }
    const { group } = stage;
    if (isForced) return { stage: "abandoned", former: group, ...common };
    return { stage: "deleting", group, ...common };
  }
}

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
 * Requests a group. Succeeds if the name is free, and `unclaimed` is gone. Unless
 * it is forced, the name must not have moved.
 */
export function request(
  name: string,
  unclaimed: CatalogEntry | undefined,
  { force = false }: { readonly force?: boolean | undefined } = {},
): KvTxn {
  const names = [name, ...unclaimed ? [unclaimed.name] : []];
  return {
    type: "txn",
    if: [
      ...names.map((name) => ({ key: NAMES + name, exists: false })),
      ...force ? [] : [hasNotMoved(name)],
    ],
    then: [put(name, { stage: "requested" }), forgetMove(name)],
  };
}

/**
 * Begins a deletion, which also halts any restore. Succeeds if the name exists, and
 * is neither moving nor deleted. A forced deletion can also join one in progress.
 */
export function deletion(name: string, isForced: boolean): KvTxn {
  const mayEnd = [
    { key: NAMES + name, exists: true },
    { key: MOVING + name, exists: false },
  ];
  const begin: KvTxn = {
    type: "txn",
    if: [...mayEnd, isNotDeleted(name)],
    then: [store(DELETIONS + name, { isForced: false })],
  };
  return isForced ? { type: "txn", if: mayEnd, then: [begin] } : begin;
}

/**
 * Runs `change` unless its idempotency key has a receipt. The same transaction
 * stores the receipt and drops the `expired` ones. A session cannot do this, because
 * it relies on growing sequence numbers, which a key does not have.
 */
export function once(
  keyed: KeyedCall,
  change: KvTxn,
  expired: readonly string[],
): KvTxn {
  const { call } = keyed;
  const keys = receiptKeys(keyed);
  const receipt = ({ succeeded }: Pick<CatalogReceipt, "succeeded">) =>
    store(keys[0] ?? "", { call, succeeded });
  const then = [...change.then ?? [], receipt({ succeeded: true })];
  return {
    type: "txn",
    if: keys.map((key) => ({ key, exists: false })),
    then: [
      ...expired.map((key) => ({ type: "delete", key }) as const),
      { ...change, then, else: [receipt({ succeeded: false })] },
    ],
  };
}

/**
 * Returns the keys under which a call's receipt may be stored, today's first.
 * They contain a hash, because an idempotency key can have any length.
 */
function receiptKeys({ key, now }: KeyedCall): string[] {
  const hash = hashOf(key);
  return RECEIPT_DAYS.map((days) => dayPrefix(now, days) + hash);
}

function hashOf(text: string): string {
  return toBase64(sha256(encodeCbor(text))).slice(0, 22);
}

function dayPrefix(now: number, days: number): string {
  const date = new Date(now + days * DAY_MS).toISOString().slice(0, 10);
  return `${RECEIPTS}${date}/`;
}

/** Moves an entry from `deleting` to `abandoned`. */
export function abandonment(entry: CatalogEntry): KvCommand {
  const { name, revision } = entry;
  return {
    type: "txn",
    if: [{ key: DELETIONS + name, revision }],
    then: [
      store(DELETIONS + name, { isForced: true }),
      ...recordFate(entry, "deleted"),
    ],
  };
}

/**
 * Ends a deletion, and frees the name.
 *
 * @param draft The name's draft, which cannot change during a deletion.
 */
export function removal(
  entry: CatalogEntry,
  draft: CatalogEntry | undefined,
): KvCommand {
  const { name, revision } = entry;
  return {
    type: "txn",
    if: [{ key: DELETIONS + name, revision }],
    then: [
      { type: "delete", key: DELETIONS + name },
      drop(name),
      drop(draftOf(name)),
      ...recordFate(entry, "deleted"),
      ...recordFate(draft, "deleted"),
    ],
  };
}

/**
 * Issues a new group number. Deriving it from a revision keeps it unique across
 * a restore, which skips any revisions that the lost log tail used.
 */
export function attempt(
  entry: CatalogEntry,
  members: InitialMember[],
): KvCommand {
  const group = ISSUED_ABOVE + entry.revision;
  return ifUnchanged(entry, [
    ...recordFate(entry, "abandoned"),
    put(entry.name, { stage: "bootstrapping", group, members }),
  ]);
}

/**
 * Drops a creation that began before a recovery. The lost part of the log may have
 * finished it, and moved or deleted the group, which must not come back empty.
 */
export function withdrawal(entry: CatalogEntry): KvCommand {
  return ifUnchanged(entry, [
    ...recordFate(entry, "abandoned"),
    drop(entry.name),
  ]);
}

export function activation(entry: CatalogEntry, group: GroupId): KvCommand {
  return ifUnchanged(entry, [put(entry.name, { stage: "active", group })]);
}

/**
 * Lists a group that a recovery has found without an entry that serves it.
 *
 * @param entry The entry of the group's name. An unfinished creation is dropped,
 * because it would bring the name back empty.
 */
export function rescue(
  group: GroupId,
  owner: string,
  entry: CatalogEntry | undefined,
): KvTxn {
  const isUnfinished = entry?.stage === "requested" ||
    entry?.stage === "bootstrapping";
  return {
    type: "txn",
    then: [
      put(NUMBER_PREFIX + group, { stage: "unclaimed", group, owner }),
      { type: "delete", key: FATES + group },
      ...isUnfinished ? [ifUnchanged(entry, [drop(owner)])] : [],
    ],
  };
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

export function isDraft(entry: CatalogEntry): entry is Draft {
  return entry.name.startsWith(DRAFT_PREFIX);
}

/** Returns true if a catalog has ever stored a group in this machine. */
export function holdsCatalog(machine: KvMachine): boolean {
  const [any] = machine.entries({ key: FATES, end: NAMES_END });
  return any !== undefined;
}

/**
 * Advances the revision, from which a draft derives its group number as
 * `attempt` does.
 */
export function nextRevision(expiredReceipts: readonly string[]): KvTxn {
  return {
    type: "txn",
    then: [
      ...expiredReceipts.map((key) => ({ type: "delete", key }) as const),
      { type: "put", key: `${CATALOG_PREFIX}serial`, value: new Uint8Array() },
    ],
  };
}

/**
 * Begins a draft. Succeeds if the name has no other draft, and its entry is still
 * `old`. Only a deletion can change that entry until the draft ends.
 * A name that has moved away needs `mayHaveMoved`.
 */
export function drafting(
  name: string,
  old: CatalogEntry | undefined,
  stage: Stage & { readonly stage: "restoring" },
  { mayHaveMoved = false } = {},
): KvTxn {
  const key = NAMES + name;
  return {
    type: "txn",
    if: [
      { key: NAMES + draftOf(name), exists: false },
      old ? { key, revision: old.revision } : { key, exists: false },
      isNotDeleted(name),
      ...mayHaveMoved ? [] : [hasNotMoved(name)],
    ],
    then: [
      put(draftOf(name), stage),
      ...old ? [] : [put(name, { stage: "reserved" })],
    ],
  };
}

/**
 * The commit point of a restore. From here on, any host can finish it.
 *
 * @param arrival The move that has sent the backup. This is its commit point too.
 */
export function acceptance(
  draft: Draft & { readonly stage: "restoring" },
  firstTerm: Term,
  { arrival, keyed }: {
    readonly keyed?: KeyedCall | undefined;
    readonly arrival?: MovePlan | undefined;
  },
): KvTxn {
  const { group, name } = draft;
  const receipt = keyed &&
    { key: receiptKeys(keyed)[0] ?? "", call: keyed.call };
  const accept = put(name, { stage: "accepted", group, firstTerm, receipt });
  return ifUnchanged(draft, [
    arrival ? decision(arrival, group, [accept]) : accept,
  ]);
}

/** Records the decision on an incoming move, unless it has one. `null` refuses it. */
export function decision(
  { id }: MovePlan,
  group: GroupId | null,
  then: NonNullable<KvTxn["then"]> = [],
): KvTxn {
  return {
    type: "txn",
    if: [{ key: ARRIVALS + id, exists: false }],
    then: [store(ARRIVALS + id, group), ...then],
  };
}

/** Records the plan of a move, unless the name is being restored. */
export function beginMove(entry: ActiveEntry, move: MovePlan): KvTxn {
  const { group, isRestored, name } = entry;
  const begin = ifUnchanged(entry, [
    put(name, { stage: "active", group, isRestored, move }),
    store(MOVING + name, null),
  ]);
  const hasNoDraft = { key: NAMES + draftOf(name), exists: false };
  return { type: "txn", if: [hasNoDraft], then: [begin] };
}

/** Ends a move that has arrived at `to`. Its fenced group needs no quorum for this. */
export function finishMove(entry: ActiveEntry, to: string): KvTxn {
  const { name } = entry;
  return ifUnchanged(entry, [
    drop(name),
    { type: "delete", key: MOVING + name },
    store(MOVED + hashOf(name), to),
    ...recordFate(entry, "moved"),
  ]);
}

/** Cancels a move. The group can then be deleted or replaced again. */
export function cancelMove(entry: ActiveEntry): KvTxn {
  const { group, isRestored, move, name } = entry;
  return ifUnchanged(entry, [
    put(name, { stage: "active", group, isRestored, move, isCanceled: true }),
    { type: "delete", key: MOVING + name },
  ]);
}

/**
 * Gives an accepted draft its name. Only now is the receipt stored, so that a
 * restore that was canceled can be retried with the same key.
 */
export function promotion(
  draft: Draft & { readonly stage: "accepted" },
  old: CatalogEntry | undefined,
): KvTxn {
  const { firstTerm, group, receipt } = draft;
  const name = publicName(draft.name);
  return ifUnchanged(draft, [
    drop(draft.name),
    ...recordFate(old, "replaced"),
    put(name, { stage: "active", group, isRestored: true }),
    // The key outlives the group, so it must not reveal an erased tenant's name.
    store(TERMS + hashOf(name), firstTerm),
    forgetMove(name),
    ...receipt
      ? [store(receipt.key, { call: receipt.call, succeeded: true })]
      : [],
  ]);
}

/** Removes a draft, and the reservation that was made with it. */
export function cancellation(draft: Draft, fate: Fate): KvTxn {
  const name = publicName(draft.name);
  return ifUnchanged(draft, [
    drop(draft.name),
    ifUnchanged({ name, revision: draft.created }, [drop(name)]),
    ...recordFate(draft, fate),
  ]);
}

function recordFate(entry: CatalogEntry | undefined, fate: Fate) {
  const group = entry?.stage === "orphaned" ? undefined : numberOf(entry);
  return group === undefined ? [] : [store(FATES + group, fate)];
}

/** Runs `then` unless the entry has changed, or its name is being deleted. */
function ifUnchanged(
  { name, revision }: Pick<CatalogEntry, "name" | "revision">,
  then: NonNullable<KvTxn["then"]>,
): KvTxn {
  const isSame = { key: NAMES + name, revision };
  return { type: "txn", if: [isSame, isNotDeleted(publicName(name))], then };
}

function store(key: string, value: unknown) {
  return { type: "put", key, value: encodeCbor(value) } as const;
}

function drop(name: string) {
  return { type: "delete", key: NAMES + name } as const;
}

function hasNotMoved(name: string) {
  return { key: MOVED + hashOf(name), exists: false };
}

function forgetMove(name: string) {
  return { type: "delete", key: MOVED + hashOf(name) } as const;
}

function isNotDeleted(name: string) {
  return { key: DELETIONS + name, exists: false };
}

function put(name: string, stage: Stage) {
  // Validate before writing: a committed unknown field would stop every host.
  parseWith(STAGE, stage);
  return store(NAMES + name, stage);
}
