/**
 * Keeps a backup in memory.
 *
 * @module
 */
import type { GroupBackup } from "../../../../../src/host/snapshots/backup.ts";

export async function readChunks(backup: GroupBackup): Promise<Uint8Array[]> {
  const chunks = [];
  for await (const chunk of backup.chunks()) chunks.push(chunk.slice());
  return chunks;
}

export async function* toStream(
  chunks: readonly Uint8Array[],
): AsyncGenerator<Uint8Array> {
  for (const chunk of chunks) yield chunk.slice();
}
