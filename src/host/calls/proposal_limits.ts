/**
 * The limits on the proposals of a member: how many may wait, and how many go
 * into one chunk, which is one call of the core and at most one message.
 *
 * @module
 */
import type { RaftError } from "../../contracts/errors.ts";
import { notAppended } from "./proposal_errors.ts";

/** Largest number of commands passed to the core in one call. */
const MAX_CHUNK_COUNT = 1_024;
/**
 * Largest total size of the commands passed to the core in one call. A single
 * command always fits.
 */
const MAX_CHUNK_BYTES = 1 << 20;
/**
 * Bytes that each command needs in a message in addition to its size. The
 * limit `maxMessageBytes` already leaves room for one command's head.
 */
const COMMAND_HEAD_BYTES = 5;
/**
 * Largest number of bytes that a leader appends for one storage write. All
 * groups of a host share the write, so a large write of one group delays the
 * other groups. Commands that arrive during a write are added to the next one,
 * so the limit does not leave the disk idle.
 */
export const MAX_WRITE_BYTES: number = 2 << 20;
/**
 * Bytes that count toward the limit of a storage write for each command, in
 * addition to its size. This also limits the number of short commands in one
 * write.
 */
const COMMAND_COST_BYTES = 1_024;
/**
 * A large command delays the other groups for longer than a short one. The
 * limit of unapplied commands therefore counts this many bytes as one
 * additional command.
 */
export const BYTES_PER_COMMAND = 20_000;

/** Returns true if `count` commands with `bytes` in total fit into one chunk. */
export function fitsChunk(
  count: number,
  bytes: number,
  { maxMessageBytes }: ProposalLimits,
): boolean {
  if (count === 1) return true;
  return count <= MAX_CHUNK_COUNT && bytes <= MAX_CHUNK_BYTES &&
    bytes + COMMAND_HEAD_BYTES * (count - 1) <= maxMessageBytes;
}

/**
 * Returns the number of bytes that a chunk uses of the limit of a storage
 * write.
 */
export function writeCost(entries: readonly Uint8Array[]): number {
  let cost = entries.length * COMMAND_COST_BYTES;
  for (const { length } of entries) cost += length;
  return cost;
}

/** The limits on the proposals of one member. */
export interface ProposalLimits {
  readonly maxPendingCount: number;
  readonly maxPendingBytes: number;
  readonly maxEntryBytes: number;
  /** Maximum size of all commands in one message. */
  readonly maxMessageBytes: number;
}

/**
 * Returns the error if a command of `bytes` bytes would exceed a limit.
 *
 * @param pending The unsettled proposals of the member.
 */
export function limitError(
  bytes: number,
  pending: { readonly count: number; readonly bytes: number },
  { maxEntryBytes, maxPendingBytes, maxPendingCount }: ProposalLimits,
): RaftError | null {
  if (bytes > maxEntryBytes) {
    return notAppended(
      "tooLarge",
      `the command has ${bytes} bytes, expected at most ${maxEntryBytes} (maxEntryBytes)`,
    );
  }
  if (pending.count >= maxPendingCount) {
    return notAppended(
      "overloaded",
      `${pending.count} proposals are waiting already, the limit is ${maxPendingCount} (maxPendingCount)`,
    );
  }
  if (pending.count > 0 && pending.bytes + bytes > maxPendingBytes) {
    return notAppended(
      "overloaded",
      `${pending.bytes} bytes of commands are waiting already, the limit is ${maxPendingBytes} (maxPendingBytes)`,
    );
  }
  return null;
}
