/**
 * Checks all data in a data directory.
 *
 * @module
 */
import { basename, dirname, join, resolve } from "node:path";
import { describeIoError, errorCode } from "../../../storage/common/errors.ts";
import type { WalFileSystem } from "../../../storage/node/file_system.ts";
import { readIfExists } from "../../../storage/wal/durable_file.ts";
import { FRAME, type FrameHead } from "../../../storage/wal/format.ts";
import { identityPath } from "../../../storage/wal/identity.ts";
import {
  indexPath,
  listIndexFiles,
  listSegments,
  segmentPath,
} from "../../../storage/wal/segment.ts";
import {
  decodeSegmentIndex,
  membersIn,
  type SegmentIndex,
} from "../../../storage/wal/segment_index.ts";
import {
  readShutdownMarker,
  type ShutdownMarker,
  shutdownMarkerPath,
} from "../../../storage/wal/shutdown_marker.ts";
import {
  inspectSnapshot,
  parseSnapshotName,
} from "../../../storage/wal/snapshots/snapshot_file.ts";
import { GROUP_NAME } from "../../../storage/wal/snapshots/store.ts";
import { describeInterruption } from "../../codec/host_records.ts";
import { isRaftError, type RaftErrorCode } from "../../contracts/errors.ts";
import type { StorageRepair } from "../../contracts/storage.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import {
  type CheckScope,
  checkSegment,
  type FileProblem,
  type GroupTraces,
  type SegmentEnd,
  withConf,
} from "./check_segment.ts";
import type { ProgressListener } from "../groups/copy_group.ts";
import {
  type DirectoryOwner,
  fileSize,
  findLockHolder,
  freeze,
  MAX_ATTEMPTS,
  openFrozen,
  readOwner,
  rebuildOwner,
} from "../files/data_directory.ts";
import { readRecovery } from "../groups/write_storage.ts";
import type { FrozenFileSystem } from "../files/frozen_file_system.ts";
import { GroupNames } from "../groups/group_names.ts";
import type { LogReplay } from "./replay.ts";

/** Whether the directory can be opened. */
export type DirectoryHealth =
  | {
    /** The directory can be opened. `problems` names each damaged group. */
    readonly type: "opens";
    /** Repairs that the next start will make. */
    readonly repairs: readonly StorageRepair[];
  }
  | {
    /** The directory cannot be opened. */
    readonly type: "refused";
    /** Error code. */
    readonly code: RaftErrorCode;
    /** Error message, with the file and the offset. */
    readonly message: string;
  };

/** The result of {@linkcode verify}. */
export interface Verification {
  /** Path of the directory. */
  readonly directory: string;
  /** Id of the process that uses the directory, or `null`. */
  readonly heldBy: number | null;
  /** Number of checked segments. */
  readonly segments: number;
  /** Number of intact frames in the segments. */
  readonly frames: number;
  /** Number of records in the intact frames. */
  readonly records: number;
  /**
   * Number of entries in the intact frames, including entries that were
   * replaced later.
   */
  readonly entries: number;
  /** Number of checked snapshots. */
  readonly snapshots: number;
  /**
   * Groups that appear in intact data, ascending. Also contains groups that
   * cannot be opened, but not those that were destroyed.
   */
  readonly groups: readonly GroupId[];
  /** Number of bytes that were read. */
  readonly bytes: number;
  /** All damage and all leftovers. */
  readonly problems: readonly FileProblem[];
  /** Whether the directory can be opened. */
  readonly verdict: DirectoryHealth;
}

/**
 * Checks every checksum in every file. It changes nothing and takes no lock. If
 * a member uses the directory, the result shows its state at one moment during
 * the call.
 *
 * @throws {RangeError} If it is not a data directory.
 * @throws Errors of the file system, for example if a subdirectory cannot be
 *   listed.
 */
export async function verify(
  directory: string,
  progress?: ProgressListener,
): Promise<Verification> {
  const path = resolve(directory);
  for (let attempt = 1;; attempt++) {
    const heldBy = await findLockHolder(path);
    const mayRetry = heldBy !== null && attempt < MAX_ATTEMPTS;
    try {
      const { found } = await verifyOnce(path, { heldBy, progress });
      const isIntact = found.verdict.type === "opens" &&
        found.problems.every(({ type }) => type === "leftover");
      // Concurrent writes can make an intact log look damaged, so retry.
      if (isIntact || !mayRetry) return found;
    } catch (error) {
      // A running host may have deleted a file meanwhile.
      if (!mayRetry || errorCode(error) !== "ENOENT") throw error;
    }
  }
}

/** Options of {@linkcode verifyOnce}. */
export interface VerifyOnceOptions {
  /**
   * Id of the process that may change the directory meanwhile, or `null`.
   *
   * @default {null}
   */
  readonly heldBy?: number | null | undefined;
  /** Receives the number of bytes that were read. */
  readonly progress?: ProgressListener | undefined;
  /** Receives the intact records. */
  readonly replay?: LogReplay | undefined;
}

/** A verification, and what a repair needs besides. */
export interface CheckedDirectory {
  readonly found: Verification;
  readonly traces: GroupTraces;
  /** `undefined` if the identity of the directory cannot be read. */
  readonly owner: DirectoryOwner | undefined;
}

/** Like {@linkcode verify}, but without retries. */
export async function verifyOnce(
  directory: string,
  { heldBy = null, progress, replay }: VerifyOnceOptions,
): Promise<CheckedDirectory> {
  const fileSystem = await freeze(directory, heldBy);
  fileSystem.unreadable = new Map();
  const problems: FileProblem[] = [];
  const traces: GroupTraces = new Map();
  const counts = { segments: 0, frames: 0, records: 0, entries: 0 };
  const place = { fileSystem, directory, problems, counts, traces, replay };
  const owner = await findOwner(place);
  let bytes = 0;
  let snapshots = 0;
  let tail: LogTail | undefined;
  let marker: ShutdownMarker | undefined;
  if (owner !== undefined) {
    for await (const segment of verifySegments(place, owner)) {
      const { end, last, path, size } = segment;
      if (last && end) tail = { path, end, last };
      counts.segments++;
      bytes += size;
      progress?.(bytes);
    }
    marker = await checkShutdownMarker(place, owner);
    for await (const size of verifySnapshots(place, owner)) {
      snapshots++;
      bytes += size;
      progress?.(bytes);
    }
  }
  for (const { file, offset, why } of fileSystem.unreadable.values()) {
    const what = `cannot be read: ${why}`;
    problems.push({ file, offset, what, type: "damage" });
  }
  replay?.skipTo(findLastFrame(tail, marker, problems) + 1);
  // From here on, unreadable blocks cause errors, as they do when a member
  // opens the directory.
  fileSystem.unreadable = undefined;
  const verdict = await tryOpen(directory, fileSystem, problems);
  const groups = [...traces.keys()].filter((group) => traces.get(group))
    .sort((a, b) => a - b);
  const totals = { ...counts, snapshots, groups, bytes };
  const found = { directory, heldBy, ...totals, verdict, problems };
  return { found, traces, owner };
}

/** The last intact frame of a log, and the position after it. */
interface LogTail {
  readonly path: string;
  readonly end: number;
  readonly last: FrameHead;
}

/** Returns the sequence of the last frame that may have been written. */
function findLastFrame(
  tail: LogTail | undefined,
  marker: ShutdownMarker | undefined,
  problems: readonly FileProblem[],
): number {
  if (tail === undefined) return Infinity;
  const { end, last, path } = tail;
  if (marker && marker.sequence >= last.sequence) return marker.sequence;
  // What looks like an unfinished write may be the remains of many frames.
  const mayContinue = last.type === FRAME.sealed ||
    problems.some(({ file, offset }) =>
      file === path ? offset >= end : file.endsWith(".wal") && file > path
    );
  return mayContinue ? Infinity : last.sequence;
}

/**
 * Reads the identity file. If it is damaged, returns the identity in the
 * segments, so that all other files can be checked.
 */
async function findOwner(
  { fileSystem, directory, problems }: CheckScope,
): Promise<DirectoryOwner | undefined> {
  try {
    return await readOwner(fileSystem, directory);
  } catch (error) {
    if (!isRaftError(error)) throw error;
    problems.push(toProblem(error, identityPath(directory)));
    if (error.code !== "corrupt") return undefined;
    return await rebuildOwner(fileSystem, directory);
  }
}

async function* verifySegments(
  place: CheckScope,
  identity: DirectoryOwner,
): AsyncGenerator<SegmentEnd & { path: string; size: number }> {
  const { fileSystem, directory, problems, traces } = place;
  const sequences = listSegments(fileSystem, directory);
  const ends = new Map<string, FrameHead | undefined>();
  let before: FrameHead | undefined;
  let expected = sequences[0] ?? 1;
  if (sequences.length === 0) {
    problems.push(missing(directory, expected));
  }
  for (const sequence of sequences) {
    if (expected < sequence) {
      problems.push(missing(directory, expected, sequence - 1));
      before = undefined;
    }
    expected = sequence + 1;
    const path = segmentPath(directory, sequence);
    const own = { ...place, identity, path, sequence, before };
    try {
      const report = await checkSegment(own);
      ends.set(indexPath(path), report.last);
      before = report.last ?? before;
      yield { ...report, path, size: fileSize(fileSystem, path) };
    } catch (error) {
      problems.push(unreadable(path, error, "damage"));
      before = undefined;
    }
  }
  const members = new Map<GroupId, MemberId | null>();
  // Oldest first, so that each group's newest record wins.
  for (const path of listIndexFiles(fileSystem, directory).sort()) {
    if (!path.endsWith(".idx")) continue;
    const index = await checkIndex(place, path, ends.get(path));
    if (index === undefined) continue;
    for (const [group, id] of membersIn(index)) members.set(group, id);
  }
  addMembers(traces, members);
}

/**
 * Takes member ids from the index files, because the segment records that hold
 * them may be damaged or missing.
 */
function addMembers(
  traces: GroupTraces,
  members: ReadonlyMap<GroupId, MemberId | null>,
): void {
  for (const [group, id] of members) {
    const trace = traces.get(group);
    if (id === null) {
      if (trace === undefined) traces.set(group, null);
    } else if (trace !== null && trace?.id === undefined) {
      traces.set(group, { hasData: true, ...trace, id });
    }
  }
}

/**
 * Checks an index file and returns its content. Returns `undefined` if it is
 * damaged. The damage is harmless, because opening the directory rebuilds the
 * file. `last` is the last intact frame of the segment.
 */
async function checkIndex(
  { fileSystem, problems }: CheckScope,
  path: string,
  last: FrameHead | undefined,
): Promise<SegmentIndex | undefined> {
  let bytes: Uint8Array | undefined;
  try {
    bytes = await readIfExists(fileSystem, path);
  } catch (error) {
    problems.push(unreadable(path, error, "leftover"));
    return undefined;
  }
  if (bytes === undefined) return undefined;
  const reading = decodeSegmentIndex(bytes);
  const isIntact = reading.type === "valid" &&
    (last?.type !== FRAME.sealed || reading.after.checksum === last.checksum);
  if (isIntact) return reading;
  const what = "the index of a segment is damaged, and will be rebuilt";
  problems.push({ file: path, offset: 0, what, type: "leftover" });
  return undefined;
}

/**
 * Reports a range of missing segments as one problem. Otherwise one stray file
 * with a large number could cause millions of problems.
 */
function missing(directory: string, first: number, last = first): FileProblem {
  const file = segmentPath(directory, first);
  const what = first === last
    ? "the segment is missing"
    : `the segments from here to ${segmentPath("", last)} are missing`;
  return { file, offset: 0, what, type: "damage" };
}

/**
 * Reports a read error as a problem.
 *
 * @throws The given error if it has no `code`, or if the file no longer exists.
 *   A running member may have removed the file.
 */
function unreadable(
  file: string,
  error: unknown,
  type: FileProblem["type"],
): FileProblem {
  const code = errorCode(error);
  if (code === undefined || code === "ENOENT") throw error;
  const what = `cannot be read: ${describeIoError(error)}`;
  return { file, offset: 0, what, type };
}

/**
 * Checks that the clean-shutdown marker is intact. `tryOpen` checks that the
 * log ends at the recorded position.
 */
async function checkShutdownMarker(
  { fileSystem, directory, problems }: CheckScope,
  identity: DirectoryOwner,
): Promise<ShutdownMarker | undefined> {
  try {
    return await readShutdownMarker({ fileSystem, directory, identity });
  } catch (error) {
    problems.push(toProblem(error, shutdownMarkerPath(directory)));
  }
}

async function* verifySnapshots(
  { fileSystem, directory, problems, traces }: CheckScope,
  { storageId }: DirectoryOwner,
): AsyncGenerator<number> {
  const root = join(directory, "snapshots");
  for (const folder of namesIn(fileSystem, root)) {
    const own = join(root, folder);
    const group = Number(folder);
    if (GROUP_NAME.test(folder) && !traces.has(group)) {
      traces.set(group, { hasData: true });
    }
    const owner = { storageId, group, directory: own };
    for (const text of namesIn(fileSystem, own)) {
      const file = join(own, text);
      if (text.endsWith(".damaged")) {
        const what = "a damaged snapshot that was quarantined earlier";
        problems.push({ file, offset: 0, what, type: "leftover" });
      }
      const name = parseSnapshotName(text);
      if (name === undefined) continue;
      try {
        const found = await inspectSnapshot(fileSystem, owner, name);
        const trace = traces.get(group);
        if (found.state === "damaged") {
          problems.push(toProblem(found.problem, file));
        } else if (trace) traces.set(group, withConf(trace, found.meta));
        yield fileSize(fileSystem, file);
      } catch (error) {
        problems.push(toProblem(error, file));
      }
    }
  }
}

function namesIn(fileSystem: WalFileSystem, folder: string): string[] {
  try {
    return [...fileSystem.list(folder)].sort();
  } catch (error) {
    // The path may be a file instead of a directory. `tryOpen` reports that.
    if (["ENOENT", "ENOTDIR"].includes(errorCode(error) ?? "")) return [];
    throw error;
  }
}

/**
 * Returns whether a host could open the directory. If so, adds its damaged groups
 * to `problems`, and marks the snapshots that belong to no group as leftovers.
 */
async function tryOpen(
  directory: string,
  fileSystem: FrozenFileSystem,
  problems: FileProblem[],
): Promise<DirectoryHealth> {
  try {
    await using log = await openFrozen(directory, fileSystem, { asHost: true });
    const { groups, repairs } = log.opened;
    // Ignore damage to the host's records here, because it is reported below
    // like damage to any other group.
    const recovery = await readRecovery(log).catch((error): undefined => {
      if (isRaftError(error, "unsupportedFormat")) throw error;
    });
    const names = await GroupNames.ofStorage(log);
    for (const { damage, group } of groups) {
      if (damage === undefined) continue;
      const what = `${names.describe(group)} does not start: ${damage.message}`;
      problems.push({ ...toProblem(damage, directory), what });
    }
    for (const [at, problem] of problems.entries()) {
      const folder = dirname(problem.file);
      const isOfGroup = dirname(folder) !== join(directory, "snapshots") ||
        groups.some(({ group }) => `${group}` === basename(folder));
      if (!isOfGroup) problems[at] = { ...problem, type: "leftover" };
    }
    if (recovery?.isFinished !== false) return { type: "opens", repairs };
    const message = describeInterruption(recovery);
    return { type: "refused", code: "corrupt", message };
  } catch (error) {
    if (!isRaftError(error)) throw error;
    return { type: "refused", code: error.code, message: error.message };
  }
}

function toProblem(error: unknown, path: string): FileProblem {
  if (!isRaftError(error)) return unreadable(path, error, "damage");
  const { file = path, message: what, offset = 0 } = error;
  return { file, offset, what, type: "damage" };
}
