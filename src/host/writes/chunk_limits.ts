/**
 * Limits on the size of a chunk of proposals. A chunk is passed to the core in
 * one call, and forwarded in one message.
 *
 * @module
 */
import type { GroupSettings } from "../options.ts";

const MAX_CHUNK_COUNT = 1_024;
/** A single command may exceed this. */
const MAX_CHUNK_BYTES = 1 << 20;
/**
 * Overhead per command in a message. `maxMessageBytes` already accounts for
 * that of the first command.
 */
const COMMAND_HEAD_BYTES = 5;
/**
 * Maximum bytes that a leader appends per storage write. All groups of a host
 * share the write, so a large one delays the others. The disk stays busy
 * regardless, because commands that arrive meanwhile join the next write.
 */
export const MAX_WRITE_BYTES: number = 2 << 20;
/**
 * Fixed cost per command toward `MAX_WRITE_BYTES`, which thereby also caps the
 * number of small commands.
 */
const COMMAND_COST_BYTES = 1_024;
/**
 * Large commands delay other groups longer, so this many bytes count as one
 * more command toward `WritePipeline.maxCommands`.
 */
export const BYTES_PER_COMMAND = 20_000;

export function fitsChunk(
  count: number,
  bytes: number,
  { maxMessageBytes }: GroupSettings,
): boolean {
  if (count === 1) return true;
  return count <= MAX_CHUNK_COUNT && bytes <= MAX_CHUNK_BYTES &&
    bytes + COMMAND_HEAD_BYTES * (count - 1) <= maxMessageBytes;
}

/** Returns a chunk's cost toward `MAX_WRITE_BYTES`. */
export function writeCost(entries: readonly Uint8Array[]): number {
  let cost = entries.length * COMMAND_COST_BYTES;
  for (const { length } of entries) cost += length;
  return cost;
}
