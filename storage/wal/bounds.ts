/**
 * Tracks the log bounds of each group and checks each new batch against them.
 * The bounds include accepted batches that are not written yet.
 *
 * @module
 */
import {
  checkGroupWrite,
  compactBounds,
  type LogBounds,
  termAt,
} from "../common/log_bounds.ts";
import type { GroupWrite } from "../../src/contracts/storage.ts";
import type { GroupId, LogIndex, SnapshotMeta } from "../../src/core/types.ts";
import type { FrameBuilder } from "./frame_builder.ts";
import type { GroupState } from "./groups.ts";
import type { SnapshotTracker } from "./snapshot_tracker.ts";

/** Checks and encodes batches, group by group. */
export class BoundsTable {
  readonly #bounds = new Map<GroupId, LogBounds>();

  /** Adds a group that recovery found. */
  add(state: GroupState): LogBounds {
    const { node, firstIndex, lastIndex, prevTerm, termRuns } = state;
    const bounds = {
      node,
      firstIndex,
      lastIndex,
      prevTerm,
      termRuns: [...termRuns],
    };
    this.#bounds.set(state.group, bounds);
    return bounds;
  }

  /**
   * Returns the log bounds of a group.
   *
   * @throws {RangeError} If the group does not exist.
   */
  require(group: GroupId): LogBounds {
    const bounds = this.#bounds.get(group);
    if (bounds !== undefined) return bounds;
    throw new RangeError(`Group ${group} does not exist`);
  }

  /** True if the log of the group holds the last entry of the snapshot. */
  isHeld(group: GroupId, { index, term }: SnapshotMeta): boolean {
    const bounds = this.#bounds.get(group);
    return bounds !== undefined && index >= bounds.firstIndex - 1 &&
      index <= bounds.lastIndex && termAt(bounds, index) === term;
  }

  /** Removes a group. Returns false if the group did not exist. */
  remove(group: GroupId): boolean {
    return this.#bounds.delete(group);
  }

  /**
   * Encodes a batch and returns the ids of its groups.
   *
   * @throws {RangeError} If the batch contradicts what is stored. The bounds of
   * all groups are then unchanged.
   */
  encode(
    batch: readonly GroupWrite[],
    builder: FrameBuilder,
    snapshots: SnapshotTracker,
  ): GroupId[] {
    const groups: GroupId[] = [];
    const before: (LogBounds | undefined)[] = [];
    try {
      for (const write of batch) {
        const current = this.#bounds.get(write.group);
        const next = checkGroupWrite(write, current);
        checkAgainstSnapshots(write, snapshots);
        builder.append(write);
        groups.push(write.group);
        before.push(current);
        this.#bounds.set(write.group, next);
      }
      return groups;
    } catch (error) {
      for (let i = groups.length - 1; i >= 0; i--) {
        this.#restore(groups[i], before[i]);
      }
      throw error;
    }
  }

  /** Encodes a record that drops the entries of a group up to `through`. */
  encodeCompact(
    group: GroupId,
    through: LogIndex,
    builder: FrameBuilder,
  ): void {
    const bounds = this.require(group);
    const next = compactBounds(bounds, through);
    builder.compact(group, through, next.prevTerm);
    this.#bounds.set(group, next);
  }

  #restore(group: GroupId | undefined, bounds: LogBounds | undefined): void {
    if (group === undefined) return;
    if (bounds === undefined) this.#bounds.delete(group);
    else this.#bounds.set(group, bounds);
  }
}

/**
 * Checks a write against the stored snapshots of the group. A new group must
 * have no snapshots, because these would belong to a destroyed group. A
 * snapshot can be installed only if its data is stored. A new entry must not
 * replace an entry that the current snapshot contains. Otherwise log and
 * snapshot would not match after a restart (H54, H64).
 */
function checkAgainstSnapshots(
  write: GroupWrite,
  snapshots: SnapshotTracker,
): void {
  const { create, group, snapshot, entries } = write;
  if (create !== undefined) snapshots.requireRemoved(group);
  if (snapshot !== undefined) {
    const stored = snapshots.newest(group)?.meta;
    if (stored?.index === snapshot.index && stored.term === snapshot.term) {
      return;
    }
    throw new RangeError(
      `Cannot write to group ${group}: no data is stored for its snapshot at index ${snapshot.index} of term ${snapshot.term}`,
    );
  }
  const first = entries[0];
  const contained = snapshots.current(group)?.index ?? 0;
  if (first === undefined || first.index > contained) return;
  throw new RangeError(
    `Cannot write to group ${group}: entry ${first.index} is already in the snapshot at index ${contained}`,
  );
}
