/**
 * Manages all groups of an open storage: their state, their pending rows and
 * their obsolete rows.
 *
 * @module
 */
import {
  checkGroupWrite,
  type LogBounds,
} from "../../src/codec/storage_checks.ts";
import type { GroupWrite } from "../../src/contracts/storage.ts";
import type { GroupId } from "../../src/core/types.ts";
import { type Draft, encodeDraft } from "./draft.ts";
import { encodeEntry } from "./entry_rows.ts";
import { type CheckedWrite, Group, NO_ROOT, type StoredRoot } from "./group.ts";
import type { Change } from "./journal.ts";
import { draftKey, groupOf, stateKey } from "./keys.ts";
import type { KvDelete, KvOperation, KvSet } from "./ordered_kv.ts";
import type { ReadSource } from "./reader.ts";
import type { RecoveredGroup } from "./recovery.ts";
import { DESTROYED_STATE, type SnapshotData } from "./state_row.ts";
import { findGarbage } from "./sweep.ts";

/** Everything that the next flush writes. */
export interface PendingChange extends Change {
  /** Pieces of unfinished snapshots. Written last, so that the groups exist. */
  readonly pieces: readonly KvOperation[];
}

/** All groups of an open storage. */
export class GroupTable {
  readonly #source: ReadSource;
  /** State of the groups after all writes so far. */
  readonly #groups = new Map<GroupId, Group>();
  /**
   * Describes the valid rows of each group in the engine. `undefined` for a
   * group that is being removed.
   */
  readonly #roots = new Map<GroupId, StoredRoot | undefined>();
  /** Unfinished snapshots, by group. */
  readonly #drafts = new Map<GroupId, Draft>();
  /** Number of readers per snapshot id. */
  readonly #pins = new Map<number, number>();
  /** Groups with changes for the next flush. */
  readonly #dirty = new Set<GroupId>();
  /** Groups that will have obsolete rows after the next flush. */
  readonly #cut = new Set<GroupId>();
  /** Groups that have obsolete rows now. */
  readonly #withLeftovers = new Set<GroupId>();
  /** Pieces of unfinished snapshots that the next flush writes. */
  #pieces: KvOperation[] = [];
  /**
   * Changes to the rows that describe unfinished snapshots. The next flush
   * writes them.
   */
  #switch: KvOperation[] = [];

  /** Creates the table with the recovered groups. */
  constructor(source: ReadSource, found: readonly RecoveredGroup[]) {
    this.#source = source;
    for (const { group, root, draft } of found) {
      this.#groups.set(group.group, group);
      this.#roots.set(group.group, root);
      if (draft !== undefined) this.#drafts.set(group.group, draft);
    }
  }

  /** Returns a group, or `undefined` if it does not exist. */
  get(group: GroupId): Group | undefined {
    return this.#groups.get(group);
  }

  /** Returns a group. @throws {RangeError} If it does not exist. */
  require(group: GroupId): Group {
    const found = this.#groups.get(group);
    if (found !== undefined) return found;
    throw new RangeError(`Group ${group} does not exist`);
  }

  /**
   * Applies a batch.
   *
   * @throws {RangeError} If the batch contradicts what is stored. Nothing is
   * then changed.
   */
  write(batch: readonly GroupWrite[]): void {
    for (const checked of this.#check(batch)) {
      const { group } = checked.write;
      const image = this.#groups.get(group) ?? createGroup(checked);
      this.#groups.set(group, image);
      if (image.write(checked)) this.#cut.add(group);
      this.#dirty.add(group);
    }
  }

  /**
   * Drops the entries up to index `through`.
   *
   * @throws {RangeError} If `through` is after the snapshot (H54).
   */
  compact(group: GroupId, through: number): void {
    const image = this.require(group);
    const { snapshot, bounds } = image.now;
    if (!(through <= snapshot.index)) {
      throw new RangeError(
        `Cannot compact group ${group} through ${through}: its snapshot is at ${snapshot.index}`,
      );
    }
    if (through < bounds.firstIndex) return;
    image.compact(through);
    this.#mark(group);
  }

  /** Destroys a group. Does nothing if the group does not exist. */
  destroy(group: GroupId): void {
    if (!this.#groups.delete(group)) return;
    this.#drafts.delete(group);
    // Drop the group's pending rows. If the engine does not have the group yet,
    // these rows would be left without a group, which counts as damage.
    this.#pieces = this.#pieces.filter(({ key }) => groupOf(key) !== group);
    this.#switch = this.#switch.filter(({ key }) => groupOf(key) !== group);
    this.#switch.push({ type: "delete", key: draftKey(group) });
    this.#mark(group);
  }

  /**
   * Adds a snapshot whose data is stored.
   *
   * @throws {RangeError} If the group was destroyed meanwhile.
   */
  addSnapshot(group: GroupId, draft: Draft, data: SnapshotData): void {
    this.#requireDraft(group, draft);
    this.require(group).addSnapshot({ meta: draft.meta, data });
    this.#drafts.delete(group);
    this.#switch.push({ type: "delete", key: draftKey(group) });
    this.#mark(group);
  }

  /** Deletes the snapshot of a group that is not installed yet, if any. */
  dropUninstalled(group: GroupId): void {
    if (this.#groups.get(group)?.dropUninstalled()) this.#mark(group);
  }

  /** Returns the unfinished snapshot of a group. */
  draftOf(group: GroupId): Draft | undefined {
    return this.#drafts.get(group);
  }

  /**
   * Adds an unfinished snapshot. A snapshot with a token also gets a row, so
   * that its transfer can continue after a restart. The row is written together
   * with the pieces. If this write fails on a full disk, only the snapshot fails,
   * and the storage continues (H56).
   */
  addDraft(group: GroupId, draft: Draft): void {
    this.dropDraft(group);
    this.#drafts.set(group, draft);
    if (draft.token === "") return;
    const { codec, kv } = this.#source;
    const row = codec.set(draftKey(group), encodeDraft(draft));
    if (row.value.length <= kv.limits.valueBytes) this.#pieces.push(row);
  }

  /** Forgets an unfinished snapshot. Its rows become obsolete. */
  dropDraft(group: GroupId): void {
    if (this.#drafts.delete(group)) this.#withLeftovers.add(group);
  }

  /**
   * Adds a piece of a snapshot to the next flush.
   *
   * @throws {RangeError} If the group was destroyed meanwhile.
   */
  addPiece(group: GroupId, draft: Draft, piece: KvSet): void {
    this.#requireDraft(group, draft);
    this.#pieces.push(piece);
  }

  /**
   * Protects a snapshot from removal until {@linkcode GroupTable.unpin} is
   * called.
   */
  pin(id: number): void {
    this.#pins.set(id, (this.#pins.get(id) ?? 0) + 1);
  }

  /** Reverses {@linkcode GroupTable.pin}. */
  unpin(group: GroupId, id: number): void {
    const rest = (this.#pins.get(id) ?? 0) - 1;
    if (rest > 0) this.#pins.set(id, rest);
    else this.#pins.delete(id);
    this.#withLeftovers.add(group);
  }

  /**
   * True if the pieces of a snapshot must be kept. False if its group was
   * destroyed, even if there is a new group with the same id.
   */
  isKept(group: GroupId, id: number, of: Group): boolean {
    return this.#groups.get(group) === of &&
      (this.#pins.has(id) || of.keptIds.includes(id));
  }

  /** Returns and clears all pending changes. */
  take(): PendingChange {
    const change: PendingChange = {
      prelude: [],
      ahead: [],
      switch: this.#switch,
      pieces: this.#pieces,
    };
    this.#pieces = [];
    this.#switch = [];
    for (const group of this.#dirty) this.#takeGroup(group, change);
    this.#dirty.clear();
    for (const group of this.#cut) this.#withLeftovers.add(group);
    this.#cut.clear();
    return change;
  }

  /** Returns some obsolete rows to remove. */
  async findGarbage(): Promise<KvDelete[]> {
    for (const group of this.#withLeftovers) {
      this.#withLeftovers.delete(group);
      const root = this.#roots.get(group);
      const draft = this.#drafts.get(group);
      const kept = this.#groups.get(group)?.keptIds ?? [];
      const ids = [...kept, ...this.#pins.keys()];
      if (draft !== undefined) ids.push(draft.id);
      const hasDraft = draft !== undefined;
      const garbage = await findGarbage(
        this.#source.kv,
        group,
        { root, ids, hasDraft },
      );
      if (garbage.length > 0) {
        this.#withLeftovers.add(group);
        return garbage;
      }
      if (root === undefined && this.#roots.delete(group)) {
        return [{ type: "delete", key: stateKey(group) }];
      }
    }
    return [];
  }

  #takeGroup(group: GroupId, change: Change): void {
    const image = this.#groups.get(group);
    const root = this.#roots.get(group);
    if (image !== undefined) {
      const next = image.flush(root ?? NO_ROOT, change, {
        codec: this.#source.codec,
        valueBytes: this.#source.valueBytes,
      });
      this.#roots.set(group, next);
    } else if (root !== undefined) {
      const { codec } = this.#source;
      change.switch.push(codec.set(stateKey(group), DESTROYED_STATE));
      this.#roots.set(group, undefined);
    }
  }

  #mark(group: GroupId): void {
    this.#dirty.add(group);
    this.#cut.add(group);
  }

  #requireDraft(group: GroupId, draft: Draft): void {
    if (this.#drafts.get(group) === draft) return;
    throw new RangeError(
      `Cannot write to a snapshot of group ${group}: the group was destroyed`,
    );
  }

  /**
   * Checks a whole batch before any of it is applied. Also encodes its entries.
   */
  #check(batch: readonly GroupWrite[]): CheckedWrite[] {
    const ahead = new Map<GroupId, LogBounds>();
    return batch.map((write) => {
      const { group, snapshot, entries } = write;
      const image = this.#groups.get(group);
      const before = ahead.get(group) ?? image?.now.bounds;
      const bounds = checkGroupWrite(write, before);
      ahead.set(group, bounds);
      if (snapshot !== undefined) {
        const stored = image?.newest?.meta;
        const isStored = stored?.index === snapshot.index &&
          stored.term === snapshot.term;
        if (!isStored) {
          throw new RangeError(
            `Cannot write to group ${group}: no data is stored for its snapshot at index ${snapshot.index} of term ${snapshot.term}`,
          );
        }
      }
      const rows = entries.map((entry) =>
        encodeEntry(this.#source, group, entry)
      );
      return { write, bounds, rows };
    });
  }
}

/** Creates the state of a group before its first write. */
function createGroup({ write, bounds }: CheckedWrite): Group {
  if (write.create === undefined) {
    throw new RangeError(
      `Cannot write to group ${write.group}: it does not exist`,
    );
  }
  const { snapshot } = write.create;
  const contents = {
    bounds: {
      node: bounds.node,
      firstIndex: snapshot.index + 1,
      lastIndex: snapshot.index,
      prevTerm: snapshot.term,
      termRuns: [],
    },
    hardState: { term: 0, vote: null, commit: 0 },
    snapshot: structuredClone(snapshot),
    data: undefined,
    conf: undefined,
  };
  return new Group(write.group, contents, NO_ROOT);
}
