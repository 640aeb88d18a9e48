/**
 * Tracks one group: its latest contents, its unwritten rows, and which stored
 * rows are valid.
 *
 * @module
 */
import { encodeCbor } from "../../src/codec/cbor.ts";
import { LogSuffix } from "../common/log_suffix.ts";
import type { GroupContents } from "../common/group_contents.ts";
import type { GroupId, LogIndex } from "../../src/core/types.ts";
import { snapshotToArray } from "../common/meta_arrays.ts";
import { type AtomicChange, cut } from "./journal.ts";
import { chunkKey, PART, stateKey } from "./keys.ts";
import type { RowSet } from "./ordered_kv.ts";
import { ROW_OVERHEAD_BYTES } from "./rows.ts";
import type { EntryRows } from "./entry_rows.ts";
import {
  DESTROYED_STATE,
  encodeConf,
  encodeRuns,
  encodeState,
  LINKED,
  type LinkedPart,
  linkTo,
  NO_LINK,
  type PartLink,
  type SnapshotData,
} from "./state_row.ts";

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

/** The contents of a group in a key-value engine. */
export type KvContents = GroupContents<SnapshotData>;

/** The state of a group after all writes so far. */
export class Group {
  readonly group: GroupId;
  #now: KvContents;
  /** The rows of each entry that has not been stored yet. */
  readonly #rows = new LogSuffix<readonly RowSet[]>();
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
  constructor(group: GroupId, contents: KvContents, stored: StoredRoot) {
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
  get now(): KvContents {
    return this.#now;
  }

  /** Ids of the snapshots that must not be removed. */
  get keptIds(): number[] {
    const kept = [this.#now.data?.id, this.#now.waiting?.data.id];
    return kept.filter((id) => id !== undefined);
  }

  /** True if there are entries that are not stored yet. */
  get hasRows(): boolean {
    return this.#rows.values.length > 0;
  }

  /**
   * Replaces the contents. Returns true if this made stored rows obsolete.
   *
   * @param rows The rows of each entry that was written with this change.
   */
  update(next: KvContents, rows: readonly (readonly RowSet[])[] = []): boolean {
    const before = this.#now;
    const { firstIndex, lastIndex } = next.bounds;
    this.#now = next;
    this.#rows.update(next.bounds, rows);
    const isCut = firstIndex !== before.bounds.firstIndex ||
      lastIndex - rows.length < before.bounds.lastIndex;
    if (isCut) this.cuts++;
    return isCut || next.data !== before.data ||
      next.waiting !== before.waiting;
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
    let index = this.#rows.firstIndex;
    for (const rows of this.#rows.values) {
      const isVisible = stored.firstIndex <= index && index <= stored.lastIndex;
      (isVisible ? change.switch : change.ahead).push(...rows);
      index++;
    }
    this.#rows.clear();
    const { codec } = entryRows;
    const key = stateKey(this.group);
    if (stored === NO_ROOT) {
      // If the first write spans several commits, mark the group as destroyed
      // until the last one. Otherwise a crash would leave orphaned rows, which
      // count as corruption.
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
}

function encodePart(part: LinkedPart, contents: KvContents): Uint8Array {
  switch (part) {
    case "runs":
      return encodeRuns(contents.bounds.termRuns);
    case "snapshotMeta":
      return encodeCbor(snapshotToArray(contents.snapshot));
    case "conf":
      return encodeConf(contents.conf);
  }
}
