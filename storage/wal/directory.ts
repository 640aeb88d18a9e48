/**
 * Opens a data directory: locks it and creates a log if it is empty.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import {
  actionError,
  isRaftError,
  RaftError,
} from "../../src/contracts/errors.ts";
import { readIfExists, removeDurably } from "./durable_file.ts";
import { readShutdownMarker, shutdownMarkerPath } from "./shutdown_marker.ts";
import { corruption, errorCode } from "../common/errors.ts";
import { listDatabases } from "../node/database_kind.ts";
import {
  isDenied,
  resolveLinks,
  syncAncestors,
  type WalFileSystem,
} from "../node/file_system.ts";
import { decodeHeader, type LogIdentity } from "./format.ts";
import { randomId } from "../common/options.ts";
import {
  identityPath,
  readIdentity,
  type StoredIdentity,
  writeIdentity,
} from "./identity.ts";
import type { DirectoryLock } from "../node/lock.ts";
import { listFolder } from "./snapshots/group_folder.ts";
import {
  createSegment,
  isZero,
  listSegments,
  nextCapacity,
  segmentPath,
} from "./segment.ts";

/** Options of {@linkcode openDirectory}. */
export interface DirectoryOptions {
  readonly fileSystem: WalFileSystem;
  readonly directory: string;
  readonly deployment: string;
  /** Storage id of a new log. Random if absent. */
  readonly storageId?: string | undefined;
  readonly segmentBytes: number;
}

/** A locked directory that contains a log. */
export interface OpenDirectory extends StoredIdentity {
  readonly lock: DirectoryLock;
}

/**
 * Locks a directory, then reads or creates the identity of its log. If another
 * deployment has left a log without any frame, for example after a failed
 * start, a new log replaces it.
 *
 * @throws {RaftError} `locked`, `identityMismatch`, `corrupt`,
 * `unsupportedFormat`. The directory is then unchanged. Errors of the file
 * system pass through.
 */
export async function openDirectory(
  options: DirectoryOptions,
): Promise<OpenDirectory> {
  const { fileSystem, directory, deployment } = options;
  requireNoSwap(fileSystem, directory);
  requireNotNested(fileSystem, directory);
  requireNoDatabase(fileSystem, directory);
  const made = fileSystem.makeDirectory(directory);
  // Throws if another deployment uses the directory. This check must also run
  // before locking, because locking creates a file in the directory.
  await isLeftOver(options);
  const lock = await fileSystem.lock(directory);
  try {
    // Check again, because a recovery tool may have run since the first check.
    requireNoSwap(fileSystem, directory);
    if (await isLeftOver(options)) {
      // Delete the clean-shutdown marker first and the identity file last. If
      // the process is killed in between, the next start still recognizes the
      // leftover log.
      await removeDurably(fileSystem, shutdownMarkerPath(directory));
      await removeDurably(fileSystem, identityPath(directory));
    }
    const stored = await readIdentity(fileSystem, directory, deployment) ??
      await makeLog(options, made);
    return { ...stored, lock };
  } catch (error) {
    await lock.release();
    throw error;
  }
}

/**
 * True if a directory contains a log or parts of one. False if it is missing.
 */
export function holdsLog(
  fileSystem: Pick<WalFileSystem, "list">,
  directory: string,
): boolean {
  return listFolder(fileSystem, directory)
    .some((name) => name === "identity" || name.endsWith(".wal"));
}

/**
 * The name prefix of a subdirectory that keeps the data from before a recovery.
 */
export const KEPT_PREFIX = "before-";

/**
 * Returns the subdirectory with the new log if a recovery tool was interrupted
 * while swapping the old files for the new ones.
 */
export function findUnfinishedSwap(
  fileSystem: Pick<WalFileSystem, "list">,
  directory: string,
): string | undefined {
  try {
    const name = namesIn(fileSystem, directory)
      .find((name) => /^(next|incoming)-\w+-\d{8}T\d{9}$/.test(name));
    return name && join(directory, name);
  } catch (error) {
    if (errorCode(error) === "ENOTDIR") return undefined;
    throw error;
  }
}

/** Returns the error message for a directory with an unfinished swap. */
export function describeSwap(folder: string): string {
  const command = basename(folder).includes("-repair-")
    ? "repair"
    : "force-new-cluster";
  return `Cannot use "${
    dirname(folder)
  }": balsa ${command} was interrupted while moving the files. Do not delete anything; repeat that command with --yes`;
}

/** Lists a folder. The list is empty if the process has no access. */
function namesIn(
  fileSystem: Pick<WalFileSystem, "list">,
  folder: string,
): readonly string[] {
  try {
    return listFolder(fileSystem, folder);
  } catch (error) {
    if (isDenied(error)) return [];
    throw error;
  }
}

/** Refuses a directory that holds only part of a log. */
function requireNoSwap(fileSystem: WalFileSystem, directory: string): void {
  const folder = findUnfinishedSwap(fileSystem, directory);
  if (folder === undefined) return;
  throw new RaftError("corrupt", describeSwap(folder), { file: directory });
}

/**
 * Refuses to create a log inside another log's directory. The data was probably
 * restored or left one level too high, and the member would start without it.
 */
function requireNotNested(fileSystem: WalFileSystem, directory: string): void {
  if (holdsLog(fileSystem, directory)) return;
  const parent = dirname(resolveLinks(directory));
  // Stricter than `holdsLog`, because other programs use these names too.
  const isNested = namesIn(fileSystem, parent).includes("identity") &&
    listSegments(fileSystem, parent).length > 0;
  if (!isNested) return;
  throw actionError(
    "identityMismatch",
    `Cannot create a log in "${directory}"`,
    `"${parent}" is already a data directory. Use that one, move its data, or choose a path outside it`,
    { file: directory },
  );
}

/**
 * Refuses to create a log next to a key-value database, which probably holds
 * the member's data.
 */
function requireNoDatabase(fileSystem: WalFileSystem, directory: string): void {
  if (holdsLog(fileSystem, directory)) return;
  const [database] = listDatabases(fileSystem, directory);
  if (database === undefined) return;
  throw actionError(
    "identityMismatch",
    `Cannot create a log in "${directory}"`,
    `"${database.path}" is a ${database.kind} storage. Use that storage or another directory. If it was restored by mistake, move it aside and restore again without --storage`,
    { file: directory },
  );
}

/**
 * True if the log belongs to another deployment and has no frames.
 *
 * @throws {RaftError} `identityMismatch` if that log has frames. Also `corrupt`
 * and `unsupportedFormat`.
 */
async function isLeftOver(options: DirectoryOptions): Promise<boolean> {
  const { fileSystem, directory, deployment } = options;
  try {
    await readIdentity(fileSystem, directory, deployment);
    return false;
  } catch (error) {
    if (!isRaftError(error, "identityMismatch")) throw error;
    const identity = await readUnused(options);
    if (identity === undefined) throw error;
    const marker = await readShutdownMarker({
      fileSystem,
      directory,
      identity,
    });
    if (marker !== undefined && marker.sequence > 0) throw error;
    return true;
  }
}

/**
 * Creates the first segment before the identity file, whose presence implies
 * that a segment exists. `made` lists the newly created directories.
 */
async function makeLog(
  options: DirectoryOptions,
  made: readonly string[],
): Promise<StoredIdentity> {
  const { fileSystem, directory, deployment, segmentBytes } = options;
  await syncAncestors(fileSystem, directory, made);
  let identity = await adoptIdentity(options);
  if (identity === undefined) {
    const storageId = options.storageId ?? randomId();
    identity = { deployment, storageId };
    const place = { fileSystem, directory, identity };
    const capacity = nextCapacity(0, segmentBytes);
    const plan = { capacity, layout: "zeros" } as const;
    fileSystem.close((await createSegment(place, 1, plan)).file);
  } else {
    // The killed process may not have made the segment's name durable (H45).
    await fileSystem.syncDirectory(directory);
  }
  return await writeIdentity(fileSystem, directory, identity);
}

/**
 * Reads the identity from the first segment if the process was killed before it
 * wrote the identity file. Returns `undefined` if there is no segment, or if an
 * empty segment of another deployment may be replaced.
 *
 * @throws {RaftError} `corrupt` if there is a segment with data, or more than
 * one segment. The log was then in use and has lost its identity file.
 */
async function adoptIdentity(
  options: DirectoryOptions,
): Promise<LogIdentity | undefined> {
  const { fileSystem, directory, deployment } = options;
  if (listSegments(fileSystem, directory).length === 0) return undefined;
  const identity = await readUnused(options);
  if (identity !== undefined) {
    return identity.deployment === deployment ? identity : undefined;
  }
  throw corruption(
    { file: identityPath(directory), offset: 0 },
    "the identity file is missing, but there are segments",
  );
}

/**
 * Returns the identity of a log with a single, empty segment, else `undefined`.
 */
async function readUnused(
  { fileSystem, directory }: DirectoryOptions,
): Promise<LogIdentity | undefined> {
  const sequences = listSegments(fileSystem, directory);
  if (sequences.length !== 1 || sequences[0] !== 1) return undefined;
  const bytes = await readIfExists(fileSystem, segmentPath(directory, 1));
  if (bytes === undefined) return undefined;
  const reading = decodeHeader(bytes);
  if (reading.type !== "valid" || reading.sequence !== 1) return undefined;
  return isZero(bytes.subarray(reading.bytes)) ? reading.identity : undefined;
}
