/**
 * Manages all groups of an open storage: their state, their pending rows and
 * their obsolete rows.
 *
 * @module
 */
import { addCount } from "../../src/util/maps.ts";
import {
  afterCompaction,
  afterSnapshot,
  checkBatch,
  missingGroup,
  withoutWaiting,
} from "../common/group_contents.ts";
import type { GroupWrite } from "../../src/contracts/storage.ts";
import type { GroupId } from "../../src/core/types.ts";
import { encodePartial, type PartialSnapshot } from "./partial_snapshot.ts";
import { encodeEntry } from "./entry_rows.ts";
import { Group, type KvContents, NO_ROOT, type StoredRoot } from "./group.ts";
import type { AtomicChange } from "./journal.ts";
import { parseGroupId, partialKey, stateKey } from "./keys.ts";
import type { RowDelete, RowOperation, RowSet } from "./ordered_kv.ts";
import type { RowSource } from "./reader.ts";
import type { RecoveredGroup } from "./recovery.ts";
import { DESTROYED_STATE, type SnapshotData } from "./state_row.ts";
import { findGarbage } from "./sweep.ts";

/** All groups of an open storage. */
export class KvGroupTable {
  readonly #source: RowSource;
  /** State of the groups after all writes so far. */
  readonly #groups = new Map<GroupId, Group>();
  /**
   * Describes the valid rows of each group in the engine. `undefined` for a
   * group that is being removed.
   */
  readonly #roots = new Map<GroupId, StoredRoot | undefined>();
  /** Unfinished snapshots, by group. */
  readonly #partials = new Map<GroupId, PartialSnapshot>();
  /** Number of readers per snapshot id. */
  readonly #pins = new Map<number, number>();
  /** Groups with changes for the next flush. */
  readonly #dirty = new Set<GroupId>();
  /** Groups that will have obsolete rows after the next flush. */
  readonly #cut = new Set<GroupId>();
  /** Groups that have obsolete rows now. */
  readonly #withLeftovers = new Set<GroupId>();
  /** Chunks of unfinished snapshots that are not stored yet. */
  #chunks: RowOperation[] = [];
  /**
   * Changes to the rows that describe unfinished snapshots. The next flush
   * writes them.
   */
  #switch: RowOperation[] = [];

  /** Creates the table with the recovered groups. */
  constructor(source: RowSource, found: readonly RecoveredGroup[]) {
    this.#source = source;
    for (const { group, root, partial } of found) {
      this.#groups.set(group.group, group);
      this.#roots.set(group.group, root);
      if (partial !== undefined) this.#partials.set(group.group, partial);
    }
  }

  get(group: GroupId): Group | undefined {
    return this.#groups.get(group);
  }

  /** Returns a group. @throws {RangeError} If it does not exist. */
  require(group: GroupId): Group {
    const found = this.#groups.get(group);
    if (found === undefined) throw missingGroup(group);
    return found;
  }

  /**
   * Applies a batch.
   *
   * @throws {RangeError} If the batch contradicts what is stored. Nothing is
   * then changed.
   */
  write(batch: readonly GroupWrite[]): void {
    const checked = checkBatch(batch, (group) => this.#groups.get(group)?.now);
    // Encoding can fail, so finish it before applying anything.
    const encoded = checked.map(({ contents, write: { entries, group } }) => {
      const rows = entries.map((one) => encodeEntry(this.#source, group, one));
      return { group, contents, rows };
    });
    for (const { contents, group, rows } of encoded) {
      if (!this.#groups.has(group)) {
        this.#groups.set(group, new Group(group, contents, NO_ROOT));
      }
      this.#update(group, contents, rows);
    }
  }

  /**
   * Drops the entries up to index `through`.
   *
   * @throws {RangeError} If `through` is after the snapshot (H54).
   */
  compact(group: GroupId, through: number): void {
    this.#update(
      group,
      afterCompaction(this.require(group).now, group, through),
    );
  }

  /** Destroys a group. Does nothing if the group does not exist. */
  destroy(group: GroupId): void {
    if (!this.#groups.delete(group)) return;
    this.#partials.delete(group);
    // Drop pending chunks. If the group was never stored, they would become
    // orphaned rows, which count as corruption.
    this.#dropChunks(group);
    this.#switch = this.#switch.filter(({ key }) =>
      parseGroupId(key) !== group
    );
    this.#switch.push({ type: "delete", key: partialKey(group) });
    this.#dirty.add(group);
    this.#cut.add(group);
  }

  /**
   * Adds a snapshot whose data is stored.
   *
   * @throws {RangeError} If the group was destroyed meanwhile.
   */
  addSnapshot(
    group: GroupId,
    partial: PartialSnapshot,
    data: SnapshotData,
  ): void {
    this.#requirePartial(group, partial);
    const added = { meta: partial.meta, data };
    this.#update(group, afterSnapshot(this.require(group).now, added));
    this.#partials.delete(group);
    this.#dropChunks(group);
    this.#switch.push({ type: "delete", key: partialKey(group) });
    // The chunks of an outdated snapshot are obsolete immediately.
    this.#cut.add(group);
  }

  /** Deletes the snapshot of a group that is not installed yet, if any. */
  dropUninstalled(group: GroupId): void {
    const found = this.#groups.get(group);
    if (found !== undefined) this.#update(group, withoutWaiting(found.now));
  }

  /** Returns the unfinished snapshot of a group. */
  partialOf(group: GroupId): PartialSnapshot | undefined {
    return this.#partials.get(group);
  }

  /**
   * Adds an unfinished snapshot. One with a token gets a row, so that its
   * transfer can resume after a restart. The row is written with the chunks, so
   * a full disk fails only the snapshot (H56).
   */
  addPartial(group: GroupId, partial: PartialSnapshot): void {
    this.dropPartial(group);
    this.#partials.set(group, partial);
    if (partial.token === "") return;
    const { codec, kv } = this.#source;
    const row = codec.set(partialKey(group), encodePartial(partial));
    if (row.value.length <= kv.limits.valueBytes) this.#chunks.push(row);
  }

  /** Forgets an unfinished snapshot. Its rows become obsolete. */
  dropPartial(group: GroupId): void {
    if (!this.#partials.delete(group)) return;
    this.#dropChunks(group);
    this.#withLeftovers.add(group);
  }

  /**
   * Adds a pending chunk of a snapshot.
   *
   * @throws {RangeError} If the group was destroyed meanwhile.
   */
  addChunk(group: GroupId, partial: PartialSnapshot, chunk: RowSet): void {
    this.#requirePartial(group, partial);
    this.#chunks.push(chunk);
  }

  /**
   * Protects a snapshot from removal until {@linkcode KvGroupTable.unpin} is
   * called.
   */
  pin(id: number): void {
    addCount(this.#pins, id, 1);
  }

  /** Reverses {@linkcode KvGroupTable.pin}. */
  unpin(group: GroupId, id: number): void {
    addCount(this.#pins, id, -1);
    this.#withLeftovers.add(group);
  }

  /**
   * True if the chunks of a snapshot must be kept. False if its group was
   * destroyed, even if there is a new group with the same id.
   */
  isKept(group: GroupId, id: number, of: Group): boolean {
    return this.#groups.get(group) === of &&
      (this.#pins.has(id) || of.keptIds.includes(id));
  }

  /** Returns and clears the pending chunks. Write them after the next `take`. */
  takeChunks(): RowOperation[] {
    return this.#chunks.splice(0);
  }

  /** Returns and clears all pending changes, except for snapshot chunks. */
  take(): AtomicChange {
    const change: AtomicChange = {
      prelude: [],
      ahead: [],
      switch: this.#switch,
    };
    this.#switch = [];
    for (const group of this.#dirty) this.#takeGroup(group, change);
    this.#dirty.clear();
    for (const group of this.#cut) this.#withLeftovers.add(group);
    this.#cut.clear();
    return change;
  }

  /** Returns some obsolete rows to remove. */
  async findGarbage(): Promise<RowDelete[]> {
    for (const group of this.#withLeftovers) {
      this.#withLeftovers.delete(group);
      const root = this.#roots.get(group);
      const partial = this.#partials.get(group);
      const kept = this.#groups.get(group)?.keptIds ?? [];
      const ids = [...kept, ...this.#pins.keys()];
      if (partial !== undefined) ids.push(partial.id);
      const hasPartial = partial !== undefined;
      const garbage = await findGarbage(
        this.#source.kv,
        group,
        { root, ids, hasPartial },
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

  #takeGroup(group: GroupId, change: AtomicChange): void {
    const image = this.#groups.get(group);
    const root = this.#roots.get(group);
    if (image !== undefined) {
      this.#roots.set(
        group,
        image.flush(root ?? NO_ROOT, change, this.#source),
      );
    } else if (root !== undefined) {
      const { codec } = this.#source;
      change.switch.push(codec.set(stateKey(group), DESTROYED_STATE));
      this.#roots.set(group, undefined);
    }
  }

  #update(
    group: GroupId,
    contents: KvContents,
    rows?: readonly (readonly RowSet[])[],
  ): void {
    const found = this.require(group);
    if (rows === undefined && contents === found.now) return;
    if (found.update(contents, rows)) this.#cut.add(group);
    this.#dirty.add(group);
  }

  #dropChunks(group: GroupId): void {
    this.#chunks = this.#chunks.filter(({ key }) =>
      parseGroupId(key) !== group
    );
  }

  #requirePartial(group: GroupId, partial: PartialSnapshot): void {
    if (this.#partials.get(group) === partial) return;
    throw new RangeError(
      `Cannot write to a snapshot of group ${group}: the group was destroyed`,
    );
  }
}
