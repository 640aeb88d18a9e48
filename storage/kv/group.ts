/**
 * Keeps the state of one group: its contents after all writes, the rows that
 * are not stored yet, and a description of the stored rows.
 *
 * @module
 */
import { compactBounds, type LogBounds, termAt } from "../common/log_bounds.ts";
import type { GroupWrite } from "../../src/contracts/storage.ts";
import type {
  AppliedConf,
  GroupId,
  HardState,
  LogIndex,
  SnapshotMeta,
} from "../../src/core/types.ts";
import { type AtomicChange, cut } from "./journal.ts";
import { chunkKey, PART, stateKey } from "./keys.ts";
import type { RowSet } from "./ordered_kv.ts";
import { ROW_OVERHEAD_BYTES } from "./rows.ts";
import type { EntryRows } from "./entry_rows.ts";
import {
  DESTROYED_STATE,
  encodeConf,
  encodeMeta,
  encodeRuns,
  encodeState,
  LINKED,
  type LinkedPart,
  linkTo,
  NO_LINK,
  type PartLink,
  type SnapshotData,
} from "./state_row.ts";

/** A snapshot whose data is stored. */
export interface StoredSnapshot {
  readonly meta: SnapshotMeta;
  readonly data: SnapshotData;
}

/** Describes the valid rows of a group in the engine. */
export interface StoredRoot {
  readonly firstIndex: LogIndex;
  readonly lastIndex: LogIndex;
  /** Id of the snapshot's data, or 0 if there is none. */
  readonly dataId: number;
  readonly links: Readonly<Record<LinkedPart, PartLink>>;
}

/** Used for a group without valid rows in the engine. */
export const NO_ROOT: StoredRoot = {
  firstIndex: 1,
  lastIndex: 0,
  dataId: 0,
  links: { runs: NO_LINK, snapshotMeta: NO_LINK, conf: NO_LINK },
};

/** A valid write, and the bounds of the group's log after the write. */
export interface CheckedWrite {
  readonly write: GroupWrite;
  readonly bounds: LogBounds;
  /** The rows of each entry. */
  readonly rows: readonly (readonly RowSet[])[];
}

/** The contents of a group. Values are replaced, never modified. */
export interface GroupContents {
  readonly bounds: LogBounds;
  readonly hardState: HardState;
  /** The current snapshot, which contains everything before the log. */
  readonly snapshot: SnapshotMeta;
  /** The data of `snapshot`, if it has any. */
  readonly data: SnapshotData | undefined;
  readonly conf: AppliedConf | undefined;
}

/** The state of a group after all writes so far. */
export class Group {
  readonly group: GroupId;
  #now: GroupContents;
  /**
   * The latest snapshot that is not installed yet. The log does not contain the
   * last entry of this snapshot.
   */
  #waiting: StoredSnapshot | undefined;
  /**
   * Rows of entries that are not stored yet. Element `i` has the rows of entry
   * `#rowsFrom + i`. If not empty, the list ends with the last entry of the
   * log.
   */
  #rows: (readonly RowSet[])[] = [];
  #rowsFrom: LogIndex = 1;
  /**
   * The last written value of each part. A part is written again only if its
   * value in `#now` differs.
   */
  readonly #stored = new Map<LinkedPart, unknown>();
  /**
   * Number of truncations and compactions. If the number changes during a read,
   * the entries that were read may be invalid.
   */
  cuts = 0;

  /**
   * Creates a group from its contents. `stored` describes its valid rows in the
   * engine.
   */
  constructor(group: GroupId, contents: GroupContents, stored: StoredRoot) {
    this.group = group;
    this.#now = contents;
    // If the group has no valid rows, any rows in the engine belong to a
    // destroyed group with the same id.
    if (stored === NO_ROOT) return;
    this.#stored.set("runs", contents.bounds.termRuns);
    this.#stored.set("snapshotMeta", contents.snapshot);
    this.#stored.set("conf", contents.conf);
  }

  /** The current contents. */
  get now(): GroupContents {
    return this.#now;
  }

  /** The newest complete snapshot, installed or not. */
  get newest(): StoredSnapshot | undefined {
    if (this.#waiting !== undefined) return this.#waiting;
    const { snapshot, data } = this.#now;
    return data && { meta: snapshot, data };
  }

  /** Ids of the snapshots that must not be removed. */
  get keptIds(): number[] {
    const kept = [this.#now.data?.id, this.#waiting?.data.id];
    return kept.filter((id) => id !== undefined);
  }

  /** True if there are entries that are not stored yet. */
  get hasRows(): boolean {
    return this.#rows.length > 0;
  }

  /** Applies a write. Returns true if it made stored rows obsolete. */
  write({ write, bounds, rows }: CheckedWrite): boolean {
    const before = this.#now;
    const installed = write.snapshot;
    const waiting = this.#waiting;
    const isWaiting = installed !== undefined &&
      waiting?.meta.index === installed.index;
    if (isWaiting) this.#waiting = undefined;
    const snapshot = installed ?? write.create?.snapshot;
    this.#now = {
      bounds,
      hardState: write.hardState ? { ...write.hardState } : before.hardState,
      snapshot: snapshot ? structuredClone(snapshot) : before.snapshot,
      data: isWaiting ? waiting?.data : before.data,
      conf: write.conf ? structuredClone(write.conf) : before.conf,
    };
    const first = write.entries[0];
    const isCut = installed !== undefined ||
      first !== undefined && first.index <= before.bounds.lastIndex;
    this.#trim();
    if (first !== undefined) this.#append(first.index, rows);
    if (isCut) this.cuts++;
    return isCut;
  }

  /** Drops entries up to `through`, which the snapshot must contain. */
  compact(through: LogIndex): void {
    const before = this.#now.bounds;
    this.#now = { ...this.#now, bounds: compactBounds(before, through) };
    this.#trim();
    this.cuts++;
  }

  /**
   * Adds a snapshot whose data is stored. If the log contains the snapshot's
   * last entry, the snapshot becomes the current one. Otherwise the new
   * snapshot waits until a write installs it, and replaces any snapshot that
   * was already waiting. A snapshot that is older than the current snapshot is
   * ignored (H63). A snapshot with the same index and term replaces the current
   * snapshot, because the current snapshot may be damaged.
   */
  addSnapshot(added: StoredSnapshot): void {
    const { snapshot, bounds } = this.#now;
    const { index, term } = added.meta;
    if (index < snapshot.index) return;
    if (index === snapshot.index && term !== snapshot.term) return;
    if (index <= bounds.lastIndex && termAt(bounds, index) === term) {
      this.#now = { ...this.#now, snapshot: added.meta, data: added.data };
      this.#waiting = undefined;
    } else this.#waiting = added;
  }

  /** Forgets the snapshot that is not installed yet. Returns true if it exists. */
  dropUninstalled(): boolean {
    const isThere = this.#waiting !== undefined;
    this.#waiting = undefined;
    return isThere;
  }

  /**
   * Moves all rows that are not stored yet into `change`. Returns a description
   * of the group's valid rows after that change.
   */
  flush(
    stored: StoredRoot,
    change: AtomicChange,
    entryRows: EntryRows,
  ): StoredRoot {
    const { bounds, hardState, data } = this.#now;
    const links = this.#flushParts(stored, change, entryRows);
    let index = this.#rowsFrom;
    for (const rows of this.#rows) {
      const isVisible = stored.firstIndex <= index && index <= stored.lastIndex;
      (isVisible ? change.switch : change.ahead).push(...rows);
      index++;
    }
    this.#rows = [];
    const { codec } = entryRows;
    const key = stateKey(this.group);
    if (stored === NO_ROOT) {
      // Rows without a group count as damage. If the change needs several
      // commits, a crash could leave such rows. So the first commit marks the
      // group as destroyed.
      change.prelude.push(codec.set(key, DESTROYED_STATE));
    }
    const state = encodeState({ bounds, hardState, data, links });
    change.switch.push(codec.set(key, state));
    const { firstIndex, lastIndex } = bounds;
    return { firstIndex, lastIndex, dataId: data?.id ?? 0, links };
  }

  #flushParts(
    stored: StoredRoot,
    change: AtomicChange,
    entryRows: EntryRows,
  ): Record<LinkedPart, PartLink> {
    const links = { ...stored.links };
    const { bounds, snapshot, conf } = this.#now;
    const values = { runs: bounds.termRuns, snapshotMeta: snapshot, conf };
    for (const part of LINKED) {
      const isStored = this.#stored.has(part) &&
        this.#stored.get(part) === values[part];
      if (isStored) continue;
      this.#stored.set(part, values[part]);
      const bytes = encodePart(part, this.#now);
      const before = links[part];
      links[part] = bytes.length === 0 ? NO_LINK : linkTo(bytes);
      const size = entryRows.valueBytes - ROW_OVERHEAD_BYTES;
      cut(bytes, size).forEach((chunk, at) => {
        const key = chunkKey(this.group, PART[part], at);
        change.switch.push(entryRows.codec.set(key, chunk));
      });
      const first = Math.ceil(bytes.length / size);
      for (let at = first; at < Math.ceil(before.bytes / size); at++) {
        const key = chunkKey(this.group, PART[part], at);
        change.switch.push({ type: "delete", key });
      }
    }
    return links;
  }

  #append(first: LogIndex, rows: CheckedWrite["rows"]): void {
    if (this.#rows.length === 0 || first <= this.#rowsFrom) {
      this.#rowsFrom = first;
      this.#rows = [];
    }
    this.#rows.length = first - this.#rowsFrom;
    for (const one of rows) this.#rows.push(one);
  }

  /** Removes pending rows of entries that are no longer in the log. */
  #trim(): void {
    const { firstIndex, lastIndex } = this.#now.bounds;
    const dropped = Math.max(0, firstIndex - this.#rowsFrom);
    this.#rows.splice(0, dropped);
    this.#rowsFrom += dropped;
    const kept = Math.max(0, lastIndex - this.#rowsFrom + 1);
    if (kept < this.#rows.length) this.#rows.length = kept;
  }
}

function encodePart(part: LinkedPart, contents: GroupContents): Uint8Array {
  switch (part) {
    case "runs":
      return encodeRuns(contents.bounds.termRuns);
    case "snapshotMeta":
      return encodeMeta(contents.snapshot);
    case "conf":
      return encodeConf(contents.conf);
    default: {
      const unreachable: never = part;
      return unreachable;
    }
  }
}
