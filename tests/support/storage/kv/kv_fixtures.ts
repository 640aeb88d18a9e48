/** Helpers for the tests of the key-value storage. */
import type { OpenedStorage } from "../../../../src/contracts/storage.ts";
import {
  contents,
  DEPLOYMENT,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  KvStorage,
  type KvStorageOptions,
} from "../../../../storage/kv/mod.ts";
import type { MemoryKv } from "./memory_kv.ts";

export const STORAGE_ID: string = "0123456789abcdef".repeat(2);

/**
 * Small engine limits, so that the storage must split large values and large
 * commits.
 */
export const SMALL_LIMITS = {
  keyBytes: 32,
  valueBytes: 256,
  batchBytes: 1024,
  batchOps: 8,
};

/** Creates a storage that reads and writes `data`. */
export function storageOn(
  data: MemoryKv,
  options: Partial<KvStorageOptions> = {},
): KvStorage {
  const defaults = { open: () => data.open(), storageId: STORAGE_ID };
  return new KvStorage({ ...defaults, ...options });
}

/** Opens the data, returns everything in it and closes it. */
export async function inspect(
  data: MemoryKv,
): Promise<{ opened: OpenedStorage; state: unknown }> {
  const storage = storageOn(data);
  const opened = await storage.open({ deployment: DEPLOYMENT });
  try {
    return { opened, state: await contents(storage, opened) };
  } finally {
    await storage.close();
  }
}
