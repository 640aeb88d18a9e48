/**
 * Helpers for tests of state machines.
 *
 * @module
 */
import { joinBytes } from "../../../src/util/bytes.ts";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import type { CommandEntry, SnapshotMeta } from "../../../src/core/types.ts";
import type { SnapshotSource } from "../../../src/contracts/state_machine.ts";

/** Returns a committed command. */
export function commandEntry(index: number, data: Uint8Array): CommandEntry {
  return { type: "command", term: 1, index, data };
}

/** Returns the metadata of a snapshot at `index`. */
export function metaAt(index: number): SnapshotMeta {
  return { index, term: 1, conf: EMPTY_CONF };
}

/** Returns all bytes of a snapshot. */
export async function readAll(source: SnapshotSource): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  for await (const chunk of source.chunks()) {
    chunks.push(new Uint8Array(chunk));
  }
  source.release?.();
  return joinBytes(chunks);
}

/**
 * Yields the bytes in chunks of `size`. Overwrites each chunk when the reader
 * requests the next one, so the reader must copy what it keeps (H121).
 */
export async function* inChunks(
  bytes: Uint8Array,
  size: number = bytes.length,
): AsyncGenerator<Uint8Array, void, undefined> {
  for (let from = 0; from < bytes.length; from += Math.max(size, 1)) {
    const chunk = bytes.slice(from, from + Math.max(size, 1));
    yield chunk;
    chunk.fill(0xaa);
  }
}

/** Returns the UTF-8 bytes of a text. */
export function utf8(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

/** The inverse of `toHex`. */
export function unhex(digits: string): Uint8Array {
  return Uint8Array.from(
    digits.match(/../g) ?? [],
    (pair) => parseInt(pair, 16),
  );
}
