/**
 * Reads and writes the `identity` file, which holds the deployment and storage
 * id. It is written once, as the last step of creating a log, so a directory
 * that has it must have segments.
 *
 * @module
 */
import { join } from "node:path";
import { actionError } from "../../src/contracts/errors.ts";
import { corruption, unsupported } from "../common/errors.ts";
import { readIfExists, writeDurably } from "./durable_file.ts";
import {
  type FileHandle,
  readFully,
  type WalFileSystem,
} from "../node/file_system.ts";
import {
  decodeHeader,
  encodeHeader,
  FORMAT_VERSION,
  type Header,
  type HeaderReading,
  headerSeed,
  IDENTITY_PLACE,
  type LogIdentity,
  MAX_HEADER_BYTES,
} from "./format.ts";

/** The content of the identity file. */
export interface StoredIdentity {
  readonly identity: LogIdentity;
  /** Checksum of the file. The checksums of all records depend on it. */
  readonly recordSeed: number;
}

/** Returns the path of the identity file in a directory. */
export function identityPath(directory: string): string {
  return join(directory, "identity");
}

/**
 * Reads the identity of a directory. Returns `undefined` if the directory has
 * none yet. Changes nothing, so it can be called without the lock.
 *
 * @throws {RaftError} `corrupt`, `unsupportedFormat`, or `identityMismatch` if
 * the directory belongs to another deployment.
 */
export async function readIdentity(
  fileSystem: WalFileSystem,
  directory: string,
  deployment: string,
): Promise<StoredIdentity | undefined> {
  const path = identityPath(directory);
  const bytes = await readIfExists(fileSystem, path, MAX_HEADER_BYTES + 1);
  if (bytes === undefined) return undefined;
  const at = { file: path, offset: 0 };
  const header = requireValid(decodeHeader(bytes), path);
  if (header.sequence !== 0) throw corruption(at, "its header is damaged");
  if (header.bytes !== bytes.length) {
    throw corruption(at, "it is longer than its header says");
  }
  requireDeployment(header.identity, deployment, path);
  return { identity: header.identity, recordSeed: header.seed };
}

/** Returns a valid header. Throws `corrupt` or `unsupportedFormat` otherwise. */
export function requireValid(reading: HeaderReading, file: string): Header {
  if (reading.type === "valid") return reading;
  const at = { file, offset: 0 };
  if (reading.type === "damaged") throw corruption(at, "its header is damaged");
  throw unsupported(
    at,
    `its format version is ${reading.version}, expected ${FORMAT_VERSION}`,
  );
}

/**
 * Checks that the data belongs to `deployment`.
 *
 * @throws {RaftError} `identityMismatch`.
 */
export function requireDeployment(
  identity: LogIdentity,
  deployment: string,
  file: string,
): void {
  if (identity.deployment === deployment) return;
  throw actionError(
    "identityMismatch",
    `Cannot open "${file}"`,
    `it belongs to deployment "${identity.deployment}", expected "${deployment}"`,
    { file },
  );
}

/** Durably writes the identity file. */
export async function writeIdentity(
  fileSystem: WalFileSystem,
  directory: string,
  identity: LogIdentity,
): Promise<StoredIdentity> {
  const bytes = encodeHeader(identity, IDENTITY_PLACE);
  await writeDurably(fileSystem, identityPath(directory), bytes);
  return { identity, recordSeed: headerSeed(bytes) };
}

/** Reads and decodes the header of a segment. */
export async function readSegmentHeader(
  fileSystem: WalFileSystem,
  file: FileHandle,
): Promise<HeaderReading> {
  const start = new Uint8Array(MAX_HEADER_BYTES);
  return decodeHeader(await readFully(fileSystem, file, start, 0));
}
