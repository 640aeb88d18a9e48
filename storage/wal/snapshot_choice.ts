/**
 * Chooses the snapshot that a group uses after its log was opened: the newest
 * intact one that matches the log.
 *
 * @module
 */
import { join } from "node:path";
import { holdsEntry } from "../common/log_bounds.ts";
import type { SnapshotMeta } from "../../src/core/types.ts";
import { corruption } from "../common/errors.ts";
import type { GroupState } from "./groups.ts";
import type {
  DamagedSnapshotFile,
  StoredSnapshotFile,
} from "./snapshots/snapshot_file.ts";

/** The decision about the snapshots of a group. */
export interface SnapshotChoice {
  /** The snapshot that contains everything before the log. */
  readonly meta: SnapshotMeta;
  /** Newer snapshots that were never installed. They can be removed. */
  readonly unwanted: readonly StoredSnapshotFile[];
  /** Damaged snapshots. */
  readonly damaged: readonly DamagedSnapshotFile[];
}

/**
 * Chooses the newest usable snapshot of a group. `files` must be sorted, newest
 * first. Changes no file.
 *
 * @throws {RaftError} `corrupt` if there is a gap between the log and every
 * usable snapshot (H54). `storageFailed` if the disk cannot read the snapshot
 * that would close the gap.
 */
export function chooseSnapshot(
  state: GroupState,
  files: readonly StoredSnapshotFile[],
  directory: string,
): SnapshotChoice {
  const damaged = files.filter((file) => file.state === "damaged");
  const unwanted: StoredSnapshotFile[] = [];
  for (const file of files) {
    if (file.state === "damaged") continue;
    const { meta } = file;
    if (holdsEntry(state, meta)) return { meta, unwanted, damaged };
    unwanted.push(file);
  }
  if (isComplete(state)) return { meta: state.snapshot, unwanted, damaged };
  throw missing(state, damaged, directory);
}

/** True if the log of the group needs no stored snapshot. */
function isComplete(state: GroupState): boolean {
  return state.firstIndex === 1 ||
    !state.isInstalled && state.snapshot.index === state.firstIndex - 1;
}

function missing(
  state: GroupState,
  damaged: readonly DamagedSnapshotFile[],
  directory: string,
): Error {
  const { group, firstIndex } = state;
  const neededFile = damaged.find((file) => holdsEntry(state, file));
  if (neededFile !== undefined) return neededFile.problem;
  return corruption(
    { file: join(directory, "snapshots", String(group)), offset: 0 },
    `no usable snapshot reaches entry ${
      firstIndex - 1
    }, but the log of group ${group} begins at ${firstIndex}`,
  );
}
