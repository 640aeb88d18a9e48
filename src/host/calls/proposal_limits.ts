/**
 * The limits on the proposals of a member: how many may wait, and how many go
 * into one chunk, which is one call of the core and at most one message.
 *
 * @module
 */
import type { RaftError } from "../../contracts/errors.ts";
import type { Proposal } from "./proposal.ts";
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

/**
 * Returns true if a chunk has no room for a proposal. If the proposal belongs
 * to an atomic batch, the chunk needs room for the whole batch.
 */
export function isFull<R>(
  chunk: readonly Proposal<R>[],
  bytes: number,
  { bytes: own, atomicBatch }: Proposal<R>,
  { maxMessageBytes }: ProposalLimits,
): boolean {
  if (chunk.length === 0) return false;
  const count = chunk.length + (atomicBatch?.length ?? 1);
  let total = bytes;
  if (atomicBatch === null) total += own;
  else for (const proposal of atomicBatch) total += proposal.bytes;
  return count > MAX_CHUNK_COUNT || total > MAX_CHUNK_BYTES ||
    messageBytes({ bytes: total, count }) > maxMessageBytes;
}

/** Returns the size of commands in a message. */
function messageBytes({ bytes, count }: CommandCount): number {
  return bytes + COMMAND_HEAD_BYTES * (count - 1);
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

/**
 * Largest number of commands in one batch. It must not exceed
 * `MAX_MESSAGE_COMMANDS`, because a batch is sent in one message.
 */
const MAX_BATCH_COUNT = 16_384;

/** The limits on the proposals of one member. */
export interface ProposalLimits {
  readonly maxPendingCount: number;
  readonly maxPendingBytes: number;
  readonly maxEntryBytes: number;
  /** Maximum size of all commands in one message. */
  readonly maxMessageBytes: number;
}

/** A number of commands and their total size. */
interface CommandCount {
  readonly count: number;
  readonly bytes: number;
}

/**
 * Returns the error if a member does not accept further commands, or `null`.
 *
 * @param pending The unsettled proposals of the member.
 */
export function limitError(
  { bytes, count }: CommandCount,
  pending: CommandCount,
  limits: ProposalLimits,
): RaftError | null {
  const { maxEntryBytes, maxMessageBytes, maxPendingBytes, maxPendingCount } =
    limits;
  const maxCount = Math.min(MAX_BATCH_COUNT, maxPendingCount);
  if (count > maxCount) {
    return notAppended(
      "tooLarge",
      `the batch has ${count} commands, expected at most ${maxCount}${
        maxCount < MAX_BATCH_COUNT ? " (maxPendingCount)" : ""
      }`,
    );
  }
  if (bytes > maxEntryBytes) {
    const what = count === 1 ? "the command has" : "the batch has";
    return notAppended(
      "tooLarge",
      `${what} ${bytes} bytes, expected at most ${maxEntryBytes} (maxEntryBytes)`,
    );
  }
  const needed = messageBytes({ bytes, count });
  if (needed > maxMessageBytes) {
    return notAppended(
      "tooLarge",
      `the batch needs ${needed} bytes in a message, expected at most ${maxMessageBytes} (maxFrameBytes of the transport)`,
    );
  }
  if (pending.count + count > maxPendingCount) {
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
