/**
 * The model of a group that all storage backends share: what it contains, and
 * how a write, a snapshot or a compaction changes it. The functions are pure,
 * so a backend can compute and validate the new contents before it stores
 * anything.
 *
 * @module
 */
import type { GroupWrite, StoredGroup } from "../../src/contracts/storage.ts";
import {
  type AppliedConf,
  type GroupId,
  type HardState,
  INITIAL_HARD_STATE,
  type LogIndex,
  type SnapshotMeta,
} from "../../src/core/types.ts";
import {
  checkGroupWrite,
  compactBounds,
  holdsEntry,
  type LogBounds,
} from "./log_bounds.ts";

/** A complete snapshot. `Data` tells the storage where its bytes are. */
export interface StoredSnapshot<Data> {
  readonly meta: SnapshotMeta;
  readonly data: Data;
}

/**
 * Everything about a group except its entries. Values are immutable, and
 * unchanged ones keep their object identity.
 */
export interface GroupContents<Data> {
  readonly bounds: LogBounds;
  readonly hardState: HardState;
  readonly conf: AppliedConf | undefined;
  /** The current snapshot, which contains everything before the log. */
  readonly snapshot: SnapshotMeta;
  /** The data of `snapshot`. The snapshot of a new group has none. */
  readonly data: Data | undefined;
  /** A newer snapshot that is stored but not yet installed. */
  readonly waiting: StoredSnapshot<Data> | undefined;
}

/** A valid write, and the contents of its group afterwards. */
export interface CheckedWrite<Data> {
  readonly write: GroupWrite;
  readonly contents: GroupContents<Data>;
}

/**
 * Checks a whole batch, so that a backend can apply all of it or nothing. The
 * resulting contents share no objects with the batch.
 *
 * @param contentsOf Returns `undefined` if the group does not exist.
 * @throws {RangeError} If the batch contradicts what is stored.
 */
export function checkBatch<Data>(
  batch: readonly GroupWrite[],
  contentsOf: (group: GroupId) => GroupContents<Data> | undefined,
): CheckedWrite<Data>[] {
  const changed = new Map<GroupId, GroupContents<Data>>();
  return batch.map((write) => {
    const { group } = write;
    const contents = afterWrite(changed.get(group) ?? contentsOf(group), write);
    changed.set(group, contents);
    return { write, contents };
  });
}

function afterWrite<Data>(
  before: GroupContents<Data> | undefined,
  write: GroupWrite,
): GroupContents<Data> {
  const bounds = checkGroupWrite(write, before?.bounds);
  const { conf, create, entries, group, hardState } = write;
  const installed = write.snapshot &&
    requireData(before, group, write.snapshot);
  const given = write.snapshot ?? create?.snapshot;
  const snapshot = given ? structuredClone(given) : before?.snapshot;
  if (snapshot === undefined) throw missingGroup(group);
  // Entries in a snapshot are committed. If they were replaced, the log and the
  // snapshot would not match after a restart (H64).
  const first = entries[0];
  if (first !== undefined && first.index <= snapshot.index) {
    throw new RangeError(
      `Cannot write to group ${group}: entry ${first.index} is already in the snapshot at index ${snapshot.index}`,
    );
  }
  return {
    bounds,
    hardState: hardState
      ? { ...hardState }
      : before?.hardState ?? INITIAL_HARD_STATE,
    conf: conf ? structuredClone(conf) : before?.conf,
    snapshot,
    data: installed ? installed.data : before?.data,
    waiting: installed ? undefined : before?.waiting,
  };
}

/** Only the newest stored snapshot can be installed (H54). */
function requireData<Data>(
  contents: GroupContents<Data> | undefined,
  group: GroupId,
  meta: SnapshotMeta,
): StoredSnapshot<Data> {
  const stored = contents && newestSnapshot(contents);
  if (stored !== undefined && isSameSnapshot(stored.meta, meta)) return stored;
  throw new RangeError(
    `Cannot write to group ${group}: no data is stored for its snapshot at index ${meta.index} of term ${meta.term}`,
  );
}

/**
 * Drops the entries up to `through`. Returns `before` if they are already
 * dropped.
 *
 * @throws {RangeError} If the current snapshot does not contain them (H54).
 */
export function afterCompaction<Data>(
  before: GroupContents<Data>,
  group: GroupId,
  through: LogIndex,
): GroupContents<Data> {
  const { index } = before.snapshot;
  if (!Number.isSafeInteger(through) || through > index) {
    throw new RangeError(
      `Cannot compact group ${group} through ${through}: its snapshot is at ${index}`,
    );
  }
  if (through < before.bounds.firstIndex) return before;
  return { ...before, bounds: compactBounds(before.bounds, through) };
}

/**
 * Adds a snapshot whose data is stored. It becomes the current one if the log
 * holds its last entry, and otherwise waits for a write that installs it. In
 * both cases, it replaces a snapshot that was waiting. Returns `before` if the
 * snapshot is outdated.
 */
export function afterSnapshot<Data>(
  before: GroupContents<Data>,
  added: StoredSnapshot<Data>,
): GroupContents<Data> {
  const { data, meta } = added;
  if (isOutdated(before, meta)) return before;
  if (!holdsEntry(before.bounds, meta)) return { ...before, waiting: added };
  return { ...before, snapshot: meta, data, waiting: undefined };
}

/**
 * True if a group no longer needs this snapshot (H63). A copy of the current
 * snapshot is not outdated, because the stored data may be damaged (H60).
 */
export function isOutdated(
  { snapshot }: GroupContents<unknown>,
  meta: SnapshotMeta,
): boolean {
  return meta.index <= snapshot.index && !isSameSnapshot(meta, snapshot);
}

/**
 * Forgets a snapshot that was not installed. Returns `before` if there is none.
 */
export function withoutWaiting<Data>(
  before: GroupContents<Data>,
): GroupContents<Data> {
  return before.waiting ? { ...before, waiting: undefined } : before;
}

/** Returns the newest snapshot that has data, installed or not. */
export function newestSnapshot<Data>(
  { data, snapshot, waiting }: GroupContents<Data>,
): StoredSnapshot<Data> | undefined {
  return waiting ?? (data === undefined ? undefined : { meta: snapshot, data });
}

/** True if both snapshots end with the same entry. */
export function isSameSnapshot(a: SnapshotMeta, b: SnapshotMeta): boolean {
  return a.index === b.index && a.term === b.term;
}

/** Returns a copy of the contents for the caller, with an empty `tail`. */
export function describeGroup(
  group: GroupId,
  { bounds, conf, hardState, snapshot }: GroupContents<unknown>,
): StoredGroup {
  return {
    ...bounds,
    group,
    hardState: { ...hardState },
    snapshot: structuredClone(snapshot),
    conf: structuredClone(conf),
    termRuns: bounds.termRuns.map((run) => ({ ...run })),
    tail: [],
  };
}

/** Creates the error for a call that needs an existing group. */
export function missingGroup(group: GroupId): RangeError {
  return new RangeError(`Group ${group} does not exist`);
}
