/**
 * The commands that change the list. Each is a transaction that checks its own
 * preconditions, so any host can propose it, and can repeat it.
 *
 * @module
 */
import { encodeCbor } from "../../codec/cbor.ts";
import { parseWith } from "../../codec/parse.ts";
import type { GroupId, Term } from "../../core/types.ts";
import type { InitialMember } from "../../host/options.ts";
import type { KvCommand, KvTxn } from "../../machines/kv/types.ts";
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import {
  type ActiveEntry,
  ARRIVALS,
  ARRIVING,
  CATALOG_PREFIX,
  type CatalogEntry,
  type CatalogReceipt,
  DELETIONS,
  type Draft,
  draftOf,
  END_REASONS,
  type EndReason,
  hashOf,
  ISSUED_ABOVE,
  type KeyedCall,
  MOVED,
  type MovePlan,
  MOVING,
  NAMES,
  numberOf,
  ownerOf,
  publicName,
  receiptKeys,
  STAGE,
  type Stage,
  TERMS,
} from "./entries.ts";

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

/** Moves an entry from `deleting` to `abandoned`. */
export function abandonment(entry: CatalogEntry): KvCommand {
  const { name, revision } = entry;
  return {
    type: "txn",
    if: [{ key: DELETIONS + name, revision }],
    then: [
      store(DELETIONS + name, { isForced: true }),
      ...recordEndReason(entry, "deleted"),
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
      ...recordEndReason(entry, "deleted"),
      ...recordEndReason(draft, "deleted"),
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
    ...recordEndReason(entry, "abandoned"),
    put(entry.name, { stage: "bootstrapping", group, members }),
  ]);
}

/**
 * Drops a creation that began before a recovery. The lost part of the log may have
 * finished it, and moved or deleted the group, which must not come back empty.
 */
export function withdrawal(entry: CatalogEntry): KvCommand {
  return ifUnchanged(entry, [
    ...recordEndReason(entry, "abandoned"),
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
      { type: "delete", key: END_REASONS + group },
      ...isUnfinished ? [ifUnchanged(entry, [drop(owner)])] : [],
    ],
  };
}

/** Like {@linkcode rescue}, for the group of an entry that a recovery has missed. */
export function lateRescue(entry: CatalogEntry, group: GroupId): KvTxn {
  return ifUnchanged(entry, [rescue(group, ownerOf(entry), entry)]);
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
  { isArriving = false, mayHaveMoved = false } = {},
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
      ...isArriving ? [store(ARRIVING + stage.group, null)] : [],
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

/** Records the plan of a move. Succeeds if the entry is unchanged, and has no draft. */
export function beginMove(entry: ActiveEntry, move: MovePlan): KvTxn {
  const { group, isRestored, name } = entry;
  const begin = ifUnchanged(entry, [
    put(name, { stage: "active", group, isRestored, move }),
    store(MOVING + name, null),
  ]);
  const hasNoDraft = { key: NAMES + draftOf(name), exists: false };
  return { ...begin, if: [...begin.if ?? [], hasNoDraft] };
}

/** Ends a move that has arrived at `to`. Its fenced group needs no quorum for this. */
export function finishMove(entry: ActiveEntry, to: string): KvTxn {
  const { name } = entry;
  return ifUnchanged(entry, [
    drop(name),
    { type: "delete", key: MOVING + name },
    store(MOVED + hashOf(name), to),
    ...recordEndReason(entry, "moved"),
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
    ...recordEndReason(old, "replaced"),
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
export function cancellation(draft: Draft, endReason: EndReason): KvTxn {
  const name = publicName(draft.name);
  return ifUnchanged(draft, [
    drop(draft.name),
    ifUnchanged({ name, revision: draft.created }, [drop(name)]),
    ...recordEndReason(draft, endReason),
  ]);
}

function recordEndReason(
  entry: CatalogEntry | undefined,
  endReason: EndReason,
) {
  const group = entry?.stage === "orphaned" ? undefined : numberOf(entry);
  return group === undefined ? [] : [store(END_REASONS + group, endReason)];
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
