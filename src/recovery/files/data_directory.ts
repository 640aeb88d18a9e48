/**
 * Reads the identity of a data directory and opens the directory read-only.
 *
 * @module
 */
import { resolve } from "node:path";
import {
  corruption,
  errorCode,
  failed,
} from "../../../storage/common/errors.ts";
import {
  findDatabaseKind,
  listDatabases,
} from "../../../storage/node/database_kind.ts";
import {
  nodeFileSystem,
  type WalFileSystem,
} from "../../../storage/node/file_system.ts";
import { lockHolder } from "../../../storage/node/lock.ts";
import {
  describeSwap,
  findUnfinishedSwap,
  holdsLog,
} from "../../../storage/wal/directory.ts";
import { readIfExists } from "../../../storage/wal/durable_file.ts";
import {
  decodeHeader,
  encodeHeader,
  type HeaderReading,
  headerSeed,
  IDENTITY_PLACE,
  type LogIdentity,
  MAX_HEADER_BYTES,
} from "../../../storage/wal/format.ts";
import { identityPath, requireValid } from "../../../storage/wal/identity.ts";
import { listSegments, segmentPath } from "../../../storage/wal/segment.ts";
import { listIfExists } from "../../../storage/wal/snapshots/group_folder.ts";
import { createWal } from "../../../storage/wal/wal.ts";
import { isRaftError } from "../../contracts/errors.ts";
import { FrozenFileSystem } from "./frozen_file_system.ts";
import { openSource, type Source } from "../groups/source.ts";
import { ToolError } from "../tool_error.ts";
import { formatCommand } from "../../util/quote_words.ts";

/** Maximum number of attempts to read a directory that is being changed. */
export const MAX_ATTEMPTS = 5;
/** Number of segments at the end of a log that may still be written to. */
const LIVE_SEGMENTS = 3;
/**
 * Size of the segment that is created when a log is opened. It is small,
 * because a read-only view keeps this segment in memory.
 */
const SEGMENT_BYTES = 1 << 20;

/** Identity of a data directory. */
export interface DirectoryOwner extends LogIdentity {
  /** Seed of the checksums of the log's records. */
  readonly recordSeed: number;
}

/**
 * Reads the identity of a directory from its identity file.
 *
 * @throws {RangeError} If it is not a data directory.
 * @throws {RaftError} `corrupt` or `unsupportedFormat`.
 */
export async function readOwner(
  fileSystem: WalFileSystem,
  directory: string,
): Promise<DirectoryOwner> {
  requireDataDirectory(fileSystem, directory);
  const file = identityPath(directory);
  const reading = await readHeader(fileSystem, file);
  if (reading === undefined) {
    throw corruption({ file, offset: 0 }, "the file is missing");
  }
  const { identity, seed } = requireValid(reading, file);
  return { ...identity, recordSeed: seed };
}

/**
 * Reads the identity from a segment header, in case the identity file is lost.
 * Returns `undefined` if no segment has a valid header.
 *
 * @throws {RaftError} `storageFailed` if a segment cannot be read.
 */
export async function rebuildOwner(
  fileSystem: WalFileSystem,
  directory: string,
): Promise<DirectoryOwner | undefined> {
  for (const sequence of listSegments(fileSystem, directory)) {
    const path = segmentPath(directory, sequence);
    const reading = await readHeader(fileSystem, path);
    if (reading?.type !== "valid") continue;
    const header = encodeHeader(reading.identity, IDENTITY_PLACE);
    return { ...reading.identity, recordSeed: headerSeed(header) };
  }
  return undefined;
}

/**
 * @throws {RangeError} If the directory does not exist, or has neither an
 *   identity file nor segments.
 * @throws {ToolError} If its replacement was interrupted.
 */
export function requireDataDirectory(
  fileSystem: WalFileSystem,
  directory: string,
): void {
  refuseUnfinished(directory);
  try {
    if (holdsLog(fileSystem, directory)) return;
  } catch (cause) {
    throw new RangeError(
      `Cannot use "${directory}" as a data directory: its files cannot be listed`,
      { cause },
    );
  }
  const isMissing = listIfExists(fileSystem, directory) === undefined;
  throw new RangeError(
    `Cannot use "${directory}" as a data directory: it ${
      isMissing ? "does not exist" : "has neither an identity file nor segments"
    }`,
  );
}

/** @throws {ToolError} If the replacement of the directory was interrupted. */
export function refuseUnfinished(directory: string): void {
  const folder = findUnfinishedSwap(nodeFileSystem(), directory);
  if (folder !== undefined) throw new ToolError(describeSwap(folder));
}

/**
 * Opens a directory without changing it. If a member uses the directory, the
 * result shows its state at one moment during the call.
 *
 * @throws {RangeError} If it is not a data directory.
 * @throws {RaftError} If it cannot be opened.
 */
export async function openReadOnly(directory: string): Promise<Source> {
  const path = resolve(directory);
  for (let attempt = 1;; attempt++) {
    const heldBy = await findLockHolder(path);
    try {
      return { ...await openFrozen(path, await freeze(path, heldBy)), heldBy };
    } catch (error) {
      // Concurrent writes can make an intact log look damaged, or remove files.
      const mayRetry = heldBy !== null &&
        (isRaftError(error) || errorCode(error) === "ENOENT");
      if (!mayRetry || attempt === MAX_ATTEMPTS) throw error;
    }
  }
}

/** Returns the id of the process that uses a directory, or `null`. */
export async function findLockHolder(
  directory: string,
): Promise<number | null> {
  refuseDatabase(directory);
  requireDataDirectory(nodeFileSystem(), directory);
  return await lockHolder(directory) ?? null;
}

/** @throws {RangeError} If the path is or contains a key-value storage. */
function refuseDatabase(path: string): void {
  const fileSystem = nodeFileSystem();
  if (findDatabaseKind(path)) {
    throw new RangeError(
      `Cannot use "${path}": it is a key-value storage, and this command needs a write-ahead log. To check its entries, run ${
        formatCommand("dump", [path])
      }. If it is damaged, replace the member or restore a backup`,
    );
  }
  const [database] = listDatabases(fileSystem, path);
  if (database === undefined || holdsLog(fileSystem, path)) return;
  throw new RangeError(
    `Cannot use "${path}": its data is in the key-value storage "${database.path}". Pass the path of that file instead`,
  );
}

/** Creates a view of the current state; see {@linkcode FrozenFileSystem}. */
export async function freeze(
  directory: string,
  heldBy: number | null,
): Promise<FrozenFileSystem> {
  const frozen = new FrozenFileSystem();
  if (heldBy === null) return frozen;
  const newest = listSegments(frozen, directory).slice(-LIVE_SEGMENTS);
  for (const sequence of newest.reverse()) {
    await frozen.hold(segmentPath(directory, sequence));
  }
  return frozen;
}

/**
 * Opens a data directory without changing it. `fileSystem` is a view of the
 * directory.
 *
 * @param asHost Opens the log as a host does: reads the newest entries, which
 *   reveals damage in them, and returns damaged groups instead of rejecting.
 * @throws {RaftError} If the directory or one of its groups cannot be opened.
 */
export async function openFrozen(
  directory: string,
  fileSystem: FrozenFileSystem,
  { asHost = false }: { readonly asHost?: boolean } = {},
): Promise<Source & { readonly owner: DirectoryOwner }> {
  const owner = await readOwner(fileSystem, directory);
  const storage = createWal({
    directory,
    fileSystem,
    segmentBytes: SEGMENT_BYTES,
    tuning: { tailBytes: asHost ? undefined : 0 },
  });
  const from = { deployment: owner.deployment, storage };
  const log = await openSource(from, directory, { allowsDamage: asHost });
  return { ...log, owner };
}

/**
 * Reads the header of a segment or of the identity file. Returns `undefined` if
 * the file does not exist.
 *
 * @throws {RaftError} `storageFailed` if the file cannot be read.
 */
async function readHeader(
  fileSystem: WalFileSystem,
  path: string,
): Promise<HeaderReading | undefined> {
  try {
    const bytes = await readIfExists(fileSystem, path, MAX_HEADER_BYTES);
    return bytes && decodeHeader(bytes);
  } catch (error) {
    throw failed(`read "${path}"`, error);
  }
}

/** Returns the size of a file in bytes. Throws if it cannot be opened. */
export function fileSize(fileSystem: WalFileSystem, path: string): number {
  const file = fileSystem.open(path, "read");
  try {
    return fileSystem.size(file);
  } finally {
    fileSystem.close(file);
  }
}
