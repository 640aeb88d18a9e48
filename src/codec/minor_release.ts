/**
 * Numbers the library's releases, so that an upgrade cannot skip one.
 *
 * The number in a storage says which release last used it, not which one wrote
 * its entries and snapshots. A format must therefore stay readable until an
 * earlier minor release has rewritten it.
 *
 * @module
 */

/**
 * The position of this release among all minor releases: 1 for 0.1.x. A test
 * compares it with the changelog.
 */
export const MINOR_RELEASE: number = 1;

/** The release that a storage without a release record belongs to. */
export const FIRST_RELEASE = 1;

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
  return { min: Math.max(FIRST_RELEASE, release - 1), max: release };
}
