/**
 * Numbers the library's releases. Only adjacent ones can share a cluster, or be
 * rolled back to each other, but a release opens the data of all earlier ones.
 *
 * @module
 */
import { RaftError } from "../contracts/errors.ts";

/**
 * The position of this release among all minor releases: 1 for 0.1.x. A test
 * compares it with the changelog.
 */
export const MINOR_RELEASE: number = 2;

/**
 * The release that is assumed if a storage has no release record. The first two
 * releases write none, because no rollback from them can skip a release.
 */
export const UNRECORDED_RELEASE = 2;

/** Returns the error for data that only a later release understands. */
export function newerFormat(action: string, what: string): RaftError {
  return new RaftError(
    "unsupportedFormat",
    `${action}: a later version of Balsa wrote it (${what})`,
  );
}

/**
 * @param last The release that last used a storage.
 * @throws {RaftError} `unsupportedFormat` if a rollback to `own` skips a release.
 */
export function refuseLongRollback(
  last: number,
  own: number = MINOR_RELEASE,
): void {
  if (last - own <= 1) return;
  throw new RaftError(
    "unsupportedFormat",
    `Cannot use the data: it was last used by a version of Balsa that is ${
      last - own
    } minor releases later. Roll back by one minor release at a time`,
  );
}

/** A range of protocol versions, both ends inclusive. */
export interface ProtocolRange {
  readonly min: number;
  readonly max: number;
}

/**
 * Returns the protocol versions of a minor release: its own and its
 * predecessor's. Releases that are further apart share none, so their handshake
 * fails.
 */
export function protocolVersions(release: number): ProtocolRange {
  return { min: Math.max(1, release - 1), max: release };
}
