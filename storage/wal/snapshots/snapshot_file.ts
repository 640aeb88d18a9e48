/**
 * Describes and verifies the file of a stored snapshot.
 *
 * @module
 */
import { join } from "node:path";
import type {
  EntryId,
  GroupId,
  LogIndex,
  SnapshotMeta,
  Term,
} from "../../../src/core/types.ts";
import { isRaftError, type RaftError } from "../../../src/contracts/errors.ts";
import { corruption, errorCode, failed } from "../../common/errors.ts";
import {
  type FileHandle,
  readFully,
  type WalFileSystem,
} from "../../node/file_system.ts";
import { getU64, viewOf } from "../../../src/util/bytes.ts";
import { headerSeed } from "../format.ts";
import {
  type BodyItem,
  decodeBodyItem,
  decodeSnapshotHeader,
  FOOTER_BYTES,
  HEADER_FIXED_BYTES,
  readHeaderLength,
  type SnapshotFooter,
  type SnapshotHeader,
} from "./format.ts";
import { ChunkReader, type ChunkStart } from "./chunk_reader.ts";

/** A file that was valid when it was last read or written. */
export interface WholeSnapshotFile {
  readonly state: "whole";
  readonly group: GroupId;
  readonly path: string;
  readonly meta: SnapshotMeta;
  /** Number of data bytes. */
  readonly bytes: number;
  /** Uniquely identifies the data across all members. */
  readonly token: string;
}

/** A file that is damaged or cannot be read. */
export interface DamagedSnapshotFile {
  readonly state: "damaged";
  readonly group: GroupId;
  readonly path: string;
  /** Index from the file name. */
  readonly index: LogIndex;
  /** Term from the file name. */
  readonly term: Term;
  /**
   * The `corrupt` error, with file and offset. `storageFailed` if the disk
   * cannot read the file.
   */
  readonly problem: RaftError;
}

/** A snapshot file in the directory of a group. */
export type StoredSnapshotFile = WholeSnapshotFile | DamagedSnapshotFile;

const NAME = /^(\d{16})-(\d+)\.snap$/;

/** Returns the file name of a snapshot without its extension. */
export function snapshotStem({ index, term }: EntryId): string {
  return `${String(index).padStart(16, "0")}-${term}`;
}

/**
 * Parses the file name of a complete snapshot. Returns `undefined` for any
 * other file.
 */
export function parseSnapshotName(name: string): EntryId | undefined {
  const match = NAME.exec(name);
  if (match === null) return undefined;
  const parsed = { index: Number(match[1]), term: Number(match[2]) };
  // Reject non-canonical names, such as a term with leading zeros.
  return name === `${snapshotStem(parsed)}.snap` ? parsed : undefined;
}

/** Describes a valid file. */
export function wholeFile(
  path: string,
  header: SnapshotHeader,
  { bytes, checksum }: SnapshotFooter,
): WholeSnapshotFile {
  const { group, storageId, meta } = header;
  const sum = checksum.toString(16).padStart(8, "0");
  const token =
    `${storageId}-${group}-${meta.index}-${meta.term}-${bytes}-${sum}`;
  return { state: "whole", group, path, meta, bytes, token };
}

/** The expected owner of a file. */
export interface SnapshotOwner {
  readonly storageId: string;
  readonly group: GroupId;
  readonly directory: string;
}

/**
 * Reads a whole file and verifies it.
 *
 * @throws {RaftError} `unsupportedFormat` if another version wrote the file.
 * Errors of the file system pass through.
 */
export async function inspectSnapshot(
  fileSystem: WalFileSystem,
  owner: SnapshotOwner,
  name: EntryId,
): Promise<StoredSnapshotFile> {
  const { group } = owner;
  const path = join(owner.directory, `${snapshotStem(name)}.snap`);
  try {
    const file = fileSystem.open(path, "read");
    try {
      const open = { fileSystem, file, path };
      const { header, start } = await readHeader(open);
      requireOwner(header, owner, { path, name });
      const reader = new ChunkReader(fileSystem, file, start);
      const footer = requireFooter(open, reader, await reader.verifyChunks());
      return wholeFile(path, header, footer);
    } finally {
      fileSystem.close(file);
    }
  } catch (error) {
    const isDamage = isRaftError(error, "corrupt") ||
      errorCode(error) === "EIO";
    if (!isDamage) throw error;
    const problem = failed(`read "${path}"`, error);
    return { state: "damaged", group, path, ...name, problem };
  }
}

/** An open file. */
export interface OpenSnapshotFile {
  readonly fileSystem: WalFileSystem;
  readonly file: FileHandle;
  readonly path: string;
}

/**
 * Reads the header of an open file.
 *
 * @throws {RaftError} `corrupt` or `unsupportedFormat`.
 */
export async function readHeader(
  { fileSystem, file, path }: OpenSnapshotFile,
): Promise<{ readonly header: SnapshotHeader; readonly start: ChunkStart }> {
  const at = { file: path, offset: 0 };
  const size = fileSystem.size(file);
  const head = new Uint8Array(Math.min(HEADER_FIXED_BYTES, size));
  const length = readHeaderLength(
    await readFully(fileSystem, file, head, 0),
    path,
  );
  if (length === undefined || length > size) {
    throw corruption(at, "its header is damaged");
  }
  const bytes = new Uint8Array(length);
  const filled = await readFully(fileSystem, file, bytes, 0);
  const start = { seed: headerSeed(bytes), position: bytes.length };
  try {
    return { header: decodeSnapshotHeader(filled), start };
  } catch (cause) {
    throw corruption(at, "its header is damaged", cause);
  }
}

function requireOwner(
  { group, storageId, meta }: SnapshotHeader,
  owner: SnapshotOwner,
  { path, name }: { readonly path: string; readonly name: EntryId },
): void {
  const at = { file: path, offset: 0 };
  if (storageId !== owner.storageId) {
    throw corruption(
      at,
      `it belongs to the data directory ${storageId}, expected ${owner.storageId}`,
    );
  }
  const isNamed = group === owner.group && meta.index === name.index &&
    meta.term === name.term;
  if (isNamed) return;
  throw corruption(
    at,
    `it contains group ${group} at index ${meta.index} of term ${meta.term}, which does not match its name`,
  );
}

/**
 * Reads the footer at the end of an open file.
 *
 * @throws {RaftError} `corrupt`.
 */
export async function readFooter(
  { fileSystem, file, path }: OpenSnapshotFile,
  { position, seed }: ChunkStart,
): Promise<SnapshotFooter> {
  const size = fileSystem.size(file);
  const at = Math.max(position, size - FOOTER_BYTES);
  const bytes = new Uint8Array(FOOTER_BYTES);
  const filled = await readFully(fileSystem, file, bytes, at);
  const item = decodeBodyItem(filled, seed, getU64(viewOf(bytes), 4));
  if (item.type === "footer") return item.footer;
  throw corruption({ file: path, offset: at }, "its footer is damaged");
}

/**
 * @throws {RaftError} `corrupt` if `item` is damaged, the checksum of the data
 *   is wrong, or anything follows the footer.
 */
export function requireFooter(
  { fileSystem, file, path }: OpenSnapshotFile,
  { checksum, position }: ChunkReader,
  item: Exclude<BodyItem, { type: "chunk" }>,
  isFromStart = true,
): SnapshotFooter {
  const at = { file: path, offset: position };
  if (item.type === "damaged") throw corruption(at, item.what);
  if (isFromStart && item.footer.checksum !== checksum) {
    throw corruption(at, "the checksum of its data is wrong");
  }
  const end = position + FOOTER_BYTES;
  const size = fileSystem.size(file);
  if (size === end) return item.footer;
  throw corruption(
    { file: path, offset: end },
    `${size - end} bytes follow its footer`,
  );
}
