/**
 * Reads the contents of a data directory.
 *
 * @module
 */
import { join } from "node:path";
import { nodeFileSystem } from "../../../storage/node/file_system.ts";
import {
  newestConf,
  type Storage,
  type StorageRepair,
  type StoredGroup,
} from "../../contracts/storage.ts";
import type { ConfState, LogIndex, Term } from "../../core/types.ts";
import type { NamedGroup } from "../../util/describe_groups.ts";
import { fileSize } from "../files/data_directory.ts";
import { openPath } from "../files/database_file.ts";
import { readRecovery } from "../groups/write_storage.ts";
import { GroupNames } from "../groups/group_names.ts";

type StoredLog = Pick<
  StoredGroup,
  "firstIndex" | "hardState" | "id" | "lastIndex" | "termRuns"
>;

/** The state of one group. */
export interface GroupInspection extends NamedGroup, StoredLog {
  /** Term of the last entry, or of the snapshot if the log is empty. */
  readonly lastTerm: Term;
  /** The snapshot before the log. `null` if the log starts at index 1. */
  readonly snapshot: SnapshotInspection | null;
  /** The newest configuration that is known to be applied. */
  readonly conf: ConfState;
  /** Index of the entry or the snapshot that contains this configuration. */
  readonly confIndex: LogIndex;
}

/** The snapshot of a group. */
export interface SnapshotInspection {
  /** Index of the last entry that the snapshot includes. */
  readonly index: LogIndex;
  /** Term of that entry. */
  readonly term: Term;
  /** Size of the snapshot's data in bytes. */
  readonly bytes: number;
}

/** A file and its size. */
export interface FileInspection {
  /** Path of the file. */
  readonly file: string;
  /** Size in bytes. */
  readonly bytes: number;
}

/** The contents of a data directory. */
export interface Inspection {
  /** Path of the directory. */
  readonly directory: string;
  /** Name of the deployment. */
  readonly deployment: string;
  /** Storage id of the directory. */
  readonly storageId: string;
  /** Id of the process that uses the directory, or `null`. */
  readonly heldBy: number | null;
  /** True if an interrupted recovery has written only a part of the data. */
  readonly isIncomplete: boolean;
  /** Total size of all files in bytes. */
  readonly bytes: number;
  /** Segments of the log, the oldest first. */
  readonly segments: readonly FileInspection[];
  /** Snapshot files. */
  readonly snapshots: readonly FileInspection[];
  /** All other files. */
  readonly others: readonly FileInspection[];
  /** Groups, ascending by id. */
  readonly groups: readonly GroupInspection[];
  /** Repairs that the next start will make. */
  readonly repairs: readonly StorageRepair[];
}

/**
 * Reads the contents of a data directory, which a member may use meanwhile, or of
 * a database file.
 *
 * @throws {RangeError} If it is not a data directory.
 * @throws {RaftError} `corrupt` or `unsupportedFormat`. Call `verify` for
 *   details.
 */
export async function inspect(directory: string): Promise<Inspection> {
  await using log = await openPath(directory);
  const names = await GroupNames.ofStorage(log);
  const groups: GroupInspection[] = [];
  for (const stored of log.opened.groups) {
    const found = await inspectGroup(log.storage, stored);
    groups.push({ ...names.identify(stored.group), ...found });
  }
  const files = listDataFiles(log.directory);
  const isSegment = ({ file }: FileInspection) => file.endsWith(".wal");
  const isSnapshot = ({ file }: FileInspection) => file.endsWith(".snap");
  return {
    directory: log.directory,
    deployment: log.owner.deployment,
    storageId: log.owner.storageId,
    heldBy: log.heldBy,
    isIncomplete: (await readRecovery(log))?.isFinished === false,
    bytes: files.reduce((sum, { bytes }) => sum + bytes, 0),
    segments: files.filter(isSegment),
    snapshots: files.filter(isSnapshot),
    others: files.filter((file) => !isSegment(file) && !isSnapshot(file)),
    groups,
    repairs: log.opened.repairs,
  };
}

/** Returns the files of a directory and of its snapshots, or a database file. */
export function listDataFiles(path: string): FileInspection[] {
  const folders = [path, ...pathsIn(join(path, "snapshots"))];
  const files = folders.flatMap(pathsIn);
  return (files.length > 0 ? files : [path]).flatMap((file) => {
    try {
      return { file, bytes: fileSize(nodeFileSystem(), file) };
    } catch {
      return []; // The file was removed meanwhile, or it cannot be read.
    }
  });
}

function pathsIn(folder: string): string[] {
  try {
    return nodeFileSystem().list(folder).toSorted().map((name) =>
      join(folder, name)
    );
  } catch {
    return [];
  }
}

/** Returns the state of a group without reading its entries. */
async function inspectGroup(
  storage: Pick<Storage, "snapshotReader">,
  stored: StoredGroup,
): Promise<GroupInspection> {
  const { group, id, hardState, firstIndex, lastIndex, termRuns } = stored;
  const { index: confIndex, conf } = newestConf(stored);
  const { index, term } = stored.snapshot;
  const reader = await storage.snapshotReader(group);
  reader?.release?.();
  return {
    group,
    id,
    hardState,
    firstIndex,
    lastIndex,
    lastTerm: termRuns.at(-1)?.term ?? stored.prevTerm,
    termRuns,
    snapshot: index === 0 ? null : { index, term, bytes: reader?.bytes ?? 0 },
    conf,
    confIndex,
  };
}
