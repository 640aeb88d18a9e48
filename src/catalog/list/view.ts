/**
 * Reads the list from this host's copy of the catalog's machine.
 *
 * @module
 */
import * as z from "zod/mini";
import { decodeCbor } from "../../codec/cbor.ts";
import {
  endReasonOfIssued,
  issuedKey,
  upgradeCatalogRecord,
} from "../../codec/format_1.ts";
import { newerFormat } from "../../codec/minor_release.ts";
import { parseWith } from "../../codec/parse.ts";
import { MIN_SKIP } from "../../codec/recovery_term.ts";
import type { RaftError } from "../../contracts/errors.ts";
import type { GroupId, Term } from "../../core/types.ts";
import type { KvMachine } from "../../machines/kv/machine.ts";
import type { KvItem, KvQuery } from "../../machines/kv/types.ts";
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import {
  ARRIVALS,
  ARRIVING,
  CATALOG_PREFIX,
  type CatalogEntry,
  type CatalogReceipt,
  DELETION,
  DELETIONS,
  END_REASON,
  END_REASONS,
  type EndReason,
  firstLiveReceipt,
  groupOf,
  hashOf,
  type KeyedCall,
  MOVED,
  type MovePlan,
  NAMES,
  NAMES_END,
  numberOf,
  RECEIPT,
  receiptKeys,
  RECEIPTS,
  STAGE,
  TERMS,
} from "./entries.ts";

const MAX_DROPPED_RECEIPTS = 16;

/** A trivial query, used as a read barrier. */
export const ANY_QUERY: KvQuery = { type: "get", key: NAMES };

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
  endReasonOf(group: GroupId): EndReason | undefined {
    const item = this.#itemAt(END_REASONS + group);
    if (item) return this.#parse(END_REASON, item);
    const mark = this.#itemAt(CATALOG_PREFIX + issuedKey(group));
    if (mark === null) return undefined;
    // A view that has stopped advancing may be missing the group's entry.
    this.requireReadable();
    for (const entry of this.#all.values()) {
      const kept = entry.stage === "orphaned" ? entry.former : groupOf(entry);
      if (kept === group) return undefined;
    }
    return endReasonOfIssued(mark.value);
  }

  /**
   * Returns true for an unfinished creation or restore whose group a recovery of
   * format 1 has not listed as unclaimed. The group may have served.
   */
  isMissedByRecovery(entry: CatalogEntry): boolean {
    const group = numberOf(entry);
    if (group === undefined) return false;
    const isUnfinished = entry.stage === "orphaned" ||
      entry.stage === "bootstrapping" && this.predatesRecovery(entry);
    return isUnfinished && !this.all.has(NUMBER_PREFIX + group) &&
      this.#itemAt(CATALOG_PREFIX + issuedKey(group)) !== null &&
      this.endReasonOf(group) === undefined;
  }

  /** Returns the entries of the unclaimed groups: all, or those of one name. */
  unclaimed(owner?: string): (CatalogEntry & { stage: "unclaimed" })[] {
    const found = [];
    for (const name of this.names(NUMBER_PREFIX)) {
      if (!name.startsWith(NUMBER_PREFIX)) break;
      found.push(this.all.get(name));
    }
    return found.filter((entry) => entry?.stage === "unclaimed")
      .filter((entry) => entry.owner === (owner ?? entry.owner));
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
    const end = firstLiveReceipt(now);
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
    if (stage.stage === "restoring" && this.#itemAt(ARRIVING + stage.group)) {
      return { ...stage, ...common, isArriving: true };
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

/** Returns true if a catalog has ever stored a group in this machine. */
export function holdsCatalog(machine: KvMachine): boolean {
  const [any] = machine.entries({ key: END_REASONS, end: NAMES_END });
  return any !== undefined;
}
