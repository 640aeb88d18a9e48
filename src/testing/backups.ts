/**
 * Backups as the input of a test.
 *
 * @module
 */
import * as z from "zod/mini";
import { MemoryStorage } from "../../storage/memory.ts";
import { readBackup } from "../codec/backup_set.ts";
import { deriveClusterId } from "../codec/hash.ts";
import { EMPTY_CONF, type MemberAddress } from "../core/types.ts";
import { recoveryTerm } from "../codec/recovery_term.ts";
import { liftFence, restoreGroup } from "../rsm/restore_group.ts";
import { copyBytes } from "../util/bytes.ts";
import { isObject } from "../util/is_object.ts";

export const BACKUP: z.ZodMiniType<AsyncIterable<Uint8Array>> = z.custom(
  (value) => isObject(value) && Symbol.asyncIterator in value,
  {
    error: "a stream of bytes, such as createReadStream(path)",
    params: { isTypeError: true },
  },
);

/** Does what `balsa restore` does, and returns the storage of each member. */
export async function restoreInMemory(
  backup: AsyncIterable<Uint8Array>,
  deployment: string,
  addresses: readonly MemberAddress[],
  wallMs: number,
): Promise<MemoryStorage[]> {
  const chunks: Uint8Array[] = [];
  const { groups, manifest } = await readBackup(backup, async (reader) => {
    const lifted = await liftFence(reader.chunks());
    for await (const chunk of lifted.chunks()) chunks.push(copyBytes(chunk));
  });
  if (groups.length > 1) {
    throw new RangeError(
      `Cannot restore the backup: it contains ${groups.length} groups, expected one`,
    );
  }
  const conf = {
    ...EMPTY_CONF,
    version: manifest.conf.version + 1,
    voters: addresses.map(({ id }) => id),
    addresses,
    // Each restore begins a history of its own.
    clusterId: deriveClusterId([crypto.randomUUID()]),
    restoredThrough: manifest.index + 1,
  };
  const reader = {
    manifest,
    async *chunks() {
      yield* chunks;
    },
  };
  const firstTerm = recoveryTerm(manifest.term, wallMs);
  return await Promise.all(addresses.map(async ({ id }) => {
    const storage = new MemoryStorage();
    await storage.open({ deployment });
    await restoreGroup(reader, { storage, group: 1, id, conf, firstTerm });
    await storage.close();
    return storage.attach();
  }));
}
