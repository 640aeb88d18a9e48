/**
 * The contents of a memory storage as plain data. The storage has two images,
 * one of all writes and one of the durable writes. It applies the same
 * operations to both.
 *
 * @module
 */
import { copyBytes } from "../../src/util/bytes.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import {
  checkGroupWrite,
  checkRange,
  compactBounds,
  type LogBounds,
  storedEntryBytes,
  termAt,
} from "../common/log_bounds.ts";
import type {
  GroupWrite,
  ReadRange,
  StoredGroup,
} from "../../src/contracts/storage.ts";
import type {
  AppliedConf,
  Entry,
  GroupId,
  HardState,
  LogIndex,
  SnapshotMeta,
} from "../../src/core/types.ts";

/** A snapshot with its data. */
export interface StoredSnapshot {
  readonly meta: SnapshotMeta;
  readonly data: Uint8Array;
  /** Identifies the snapshot. No other snapshot has the same token. */
  readonly token: string;
}

/**
 * One group. Its entry, snapshot and state objects are never modified, because
 * copies of the image share them.
 */
interface GroupImage {
  readonly group: GroupId;
  bounds: LogBounds;
  hardState: HardState;
  conf: AppliedConf | undefined;
  /** The current snapshot, which contains everything before the log. */
  snapshot: SnapshotMeta;
  /**
   * Snapshots whose data is stored: the current one, and perhaps a newer one
   * that is not installed yet.
   */
  snapshots: readonly StoredSnapshot[];
  /** Element `i` is the entry with the index `bounds.firstIndex + i`. */
  entries: Entry[];
  /** Indexes of damaged entries. */
  readonly damaged: Set<LogIndex>;
}

/** The contents of a disk. */
export class Image {
  readonly #groups = new Map<GroupId, GroupImage>();
  #bytes = 0;

  /** Total size of all entries and snapshots in bytes. */
  get bytes(): number {
    return this.#bytes;
  }

  /**
   * Returns the bounds of a group's log; `undefined` if the group does not
   * exist.
   */
  boundsOf(group: GroupId): LogBounds | undefined {
    return this.#groups.get(group)?.bounds;
  }

  /** Returns the metadata of a group's current snapshot. */
  snapshotOf(group: GroupId): SnapshotMeta {
    return this.#require(group).snapshot;
  }

  /**
   * Applies a checked write. Does not copy its objects, so the caller must not
   * modify them afterwards.
   */
  write(write: GroupWrite): void {
    const current = this.#groups.get(write.group);
    const bounds = checkGroupWrite(write, current?.bounds);
    const image = current ?? createImage(write, bounds);
    this.#groups.set(write.group, image);
    if (write.create !== undefined) image.snapshot = write.create.snapshot;
    if (write.snapshot !== undefined) this.#install(image, write.snapshot);
    const first = write.entries[0];
    if (first !== undefined) this.#append(image, first, write.entries);
    if (write.hardState !== undefined) image.hardState = write.hardState;
    if (write.conf !== undefined) image.conf = write.conf;
    image.bounds = bounds;
  }

  /** Deletes the entries up to `through`, which the snapshot must contain. */
  compact(group: GroupId, through: LogIndex): void {
    const image = this.#require(group);
    const { firstIndex } = image.bounds;
    if (through < firstIndex) return;
    image.bounds = compactBounds(image.bounds, through);
    this.#drop(image.entries.splice(0, through - firstIndex + 1));
    forget(image, (index) => index <= through);
  }

  /** Deletes a group and its data. */
  destroy(group: GroupId): void {
    const image = this.#groups.get(group);
    if (image === undefined) return;
    this.#groups.delete(group);
    this.#drop(image.entries);
    for (const { data } of image.snapshots) this.#bytes -= data.length;
  }

  /**
   * Adds a complete snapshot. If the log contains the snapshot's last entry,
   * the snapshot becomes the current one. Otherwise the new snapshot waits
   * until a write installs it. A snapshot that is older than the current
   * snapshot is ignored (H63). A snapshot with the same index and term replaces
   * the current snapshot, because the current snapshot may be damaged.
   */
  addSnapshot(group: GroupId, added: StoredSnapshot): void {
    const image = this.#require(group);
    const { index, term } = added.meta;
    const { snapshot } = image;
    const isAgain = index === snapshot.index && term === snapshot.term &&
      index > 0;
    if (index <= snapshot.index && !isAgain) return;
    this.#bytes += added.data.length;
    const isHeld = index <= image.bounds.lastIndex &&
      termAt(image.bounds, index) === term;
    if (isHeld) image.snapshot = added.meta;
    const current = image.snapshots.filter(
      ({ meta }) => meta.index === image.snapshot.index && meta.index !== index,
    );
    this.#keepSnapshots(image, [...current, added]);
  }

  /** Returns the newest complete snapshot of a group, installed or not. */
  newestSnapshot(group: GroupId): StoredSnapshot | undefined {
    return this.#groups.get(group)?.snapshots.reduce<
      StoredSnapshot | undefined
    >(
      (best, one) =>
        best === undefined || one.meta.index > best.meta.index ? one : best,
      undefined,
    );
  }

  /** Deletes the snapshot of a group that is not installed yet, if any. */
  dropUninstalled(group: GroupId): void {
    const image = this.#groups.get(group);
    if (image === undefined) return;
    const { index } = image.snapshot;
    const kept = image.snapshots.filter(({ meta }) => meta.index <= index);
    this.#keepSnapshots(image, kept);
  }

  /**
   * Returns copies of the entries in a range; see `Storage.read`.
   *
   * @throws {RaftError} `compacted` or `corrupt`.
   * @throws {RangeError} If the range begins after the end of the log.
   */
  read(range: ReadRange): Entry[] {
    const { group, from, through, maxBytes } = range;
    const image = this.#require(group);
    checkRange(range, image.bounds);
    const { firstIndex, lastIndex } = image.bounds;
    const entries: Entry[] = [];
    let bytes = 0;
    for (let i = from; i <= Math.min(through, lastIndex); i++) {
      const entry = image.entries[i - firstIndex];
      if (entry === undefined) break;
      if (image.damaged.has(i)) throw damage(group, i);
      bytes += storedEntryBytes(entry);
      if (entries.length > 0 && bytes > maxBytes) break;
      entries.push(copyEntry(entry));
    }
    return entries;
  }

  /** Damages an entry, so that reading it fails. */
  damage(group: GroupId, index: LogIndex): void {
    this.#require(group).damaged.add(index);
  }

  /**
   * Returns the data of all groups as `Storage.open` does.
   *
   * @throws {RaftError} `corrupt` if an entry is damaged.
   */
  describe(tailBytes: number): StoredGroup[] {
    const images = [...this.#groups.values()];
    return images.sort((a, b) => a.group - b.group).map((image) => {
      for (const index of image.damaged) throw damage(image.group, index);
      return { ...describe(image), tail: tailOf(image.entries, tailBytes) };
    });
  }

  /**
   * Returns the stored data of a group, but leaves `tail` empty. Returns
   * `undefined` if the group does not exist.
   */
  describeGroup(group: GroupId): StoredGroup | undefined {
    const image = this.#groups.get(group);
    return image && describe(image);
  }

  /** Returns an independent copy. */
  copy(): Image {
    const copy = new Image();
    copy.#bytes = this.#bytes;
    for (const [group, image] of this.#groups) {
      copy.#groups.set(group, {
        ...image,
        entries: [...image.entries],
        damaged: new Set(image.damaged),
      });
    }
    return copy;
  }

  #install(image: GroupImage, meta: SnapshotMeta): void {
    const { firstIndex } = image.bounds;
    const { lastIndex } = checkGroupWrite(
      { group: image.group, snapshot: meta, entries: [] },
      image.bounds,
    );
    // Drop the entries that the snapshot contains. If the log does not contain
    // the snapshot's last entry, drop all entries.
    const dropped = lastIndex === meta.index
      ? image.entries.length
      : meta.index - firstIndex + 1;
    this.#drop(image.entries.splice(0, dropped));
    forget(image, (index) => index <= meta.index || index > lastIndex);
    image.snapshot = meta;
    image.bounds = { ...image.bounds, firstIndex: meta.index + 1 };
    this.#keepSnapshots(
      image,
      image.snapshots.filter((one) => one.meta.index >= meta.index),
    );
  }

  #append(image: GroupImage, first: Entry, entries: readonly Entry[]): void {
    const kept = first.index - image.bounds.firstIndex;
    if (kept < image.entries.length) this.#drop(image.entries.splice(kept));
    forget(image, (index) => index >= first.index);
    for (const entry of entries) {
      image.entries.push(entry);
      this.#bytes += storedEntryBytes(entry);
    }
  }

  #keepSnapshots(image: GroupImage, kept: readonly StoredSnapshot[]): void {
    const { index } = image.snapshot;
    const current = kept.filter(({ meta }) => meta.index >= index);
    const all = new Set([...image.snapshots, ...kept]);
    for (const one of all) {
      if (!current.includes(one)) this.#bytes -= one.data.length;
    }
    image.snapshots = current;
  }

  #drop(entries: readonly Entry[]): void {
    for (const entry of entries) this.#bytes -= storedEntryBytes(entry);
  }

  #require(group: GroupId): GroupImage {
    const image = this.#groups.get(group);
    if (image !== undefined) return image;
    throw new RangeError(`Group ${group} does not exist`);
  }
}

/** Copies a write. The copy shares no objects with the original. */
export function copyWrite(write: GroupWrite): GroupWrite {
  return {
    group: write.group,
    create: structuredClone(write.create),
    hardState: write.hardState && { ...write.hardState },
    snapshot: structuredClone(write.snapshot),
    entries: write.entries.map(copyEntry),
    conf: structuredClone(write.conf),
  };
}

/** Returns the stored data of a group, but leaves `tail` empty. */
function describe(image: GroupImage): StoredGroup {
  return {
    ...image.bounds,
    group: image.group,
    hardState: { ...image.hardState },
    snapshot: structuredClone(image.snapshot),
    conf: structuredClone(image.conf),
    termRuns: image.bounds.termRuns.map((run) => ({ ...run })),
    tail: [],
  };
}

function copyEntry(entry: Entry): Entry {
  return entry.type === "command"
    ? { ...entry, data: copyBytes(entry.data) }
    : structuredClone(entry);
}

function createImage(write: GroupWrite, bounds: LogBounds): GroupImage {
  if (write.create === undefined) {
    throw new RangeError(
      `Cannot write to group ${write.group}: it does not exist`,
    );
  }
  const { snapshot } = write.create;
  return {
    group: write.group,
    bounds,
    hardState: { term: 0, vote: null, commit: 0 },
    conf: undefined,
    snapshot,
    snapshots: [],
    entries: [],
    damaged: new Set(),
  };
}

function tailOf(entries: readonly Entry[], maxBytes: number): Entry[] {
  let at = entries.length;
  let bytes = 0;
  while (at > 0) {
    const entry = entries[at - 1];
    if (entry === undefined) break;
    bytes += storedEntryBytes(entry);
    if (bytes > maxBytes) break;
    at--;
  }
  return entries.slice(at).map(copyEntry);
}

function forget(image: GroupImage, isGone: (index: LogIndex) => boolean): void {
  if (image.damaged.size === 0) return;
  for (const index of [...image.damaged]) {
    if (isGone(index)) image.damaged.delete(index);
  }
}

function damage(group: GroupId, index: LogIndex): RaftError {
  return new RaftError(
    "corrupt",
    `Cannot read entry ${index} of group ${group}: it is damaged`,
    { file: `memory:group-${group}`, offset: index },
  );
}
