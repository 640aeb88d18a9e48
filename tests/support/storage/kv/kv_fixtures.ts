/** Helpers for the tests of the key-value storage. */
import type { OpenedStorage } from "../../../../src/contracts/storage.ts";
import type { StorageUnderTest } from "../../../../src/testing/mod.ts";
import {
  contents,
  DEPLOYMENT,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  KvStorage,
  type KvStorageOptions,
  type OrderedKv,
} from "../../../../storage/kv/mod.ts";
import { numberedKey, PART } from "../../../../storage/kv/keys.ts";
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
  return new KvStorage({
    open: () => data.open(),
    storageId: STORAGE_ID,
    ...options,
  });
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

/** After `arm`, the next commit throws an error. */
export class Fault {
  #error: Error | undefined;

  arm(): void {
    this.#error = new Error("The engine is broken");
  }

  strike(): void {
    const error = this.#error;
    this.#error = undefined;
    if (error !== undefined) throw error;
  }
}

/** Wraps an engine. After `fault.arm()`, the next commit fails. */
export function faulty(kv: OrderedKv, fault: Fault): OrderedKv {
  return {
    name: kv.name,
    limits: kv.limits,
    get: (key) => kv.get(key),
    list: (range) => kv.list(range),
    // deno-lint-ignore require-await -- a rejection, never a throw
    commit: async (operations, guard) => {
      fault.strike();
      return kv.commit(operations, guard);
    },
    close: () => kv.close(),
  };
}

/** Flips a bit of a stored entry. */
export async function damageEntry(
  kv: OrderedKv,
  group: number,
  index: number,
): Promise<void> {
  const key = numberedKey(group, PART.entries, index, 0);
  const value = await kv.get(key);
  if (value === undefined) throw new Error("The entry does not exist");
  const at = value.length - 1;
  value[at] = (value[at] ?? 0) ^ 4;
  await kv.commit([{ type: "set", key, value }]);
}

/** Returns all rows of an engine as text. */
export async function dump(kv: OrderedKv): Promise<string> {
  const lines: string[] = [];
  const range = { start: new Uint8Array(0), end: new Uint8Array([255]) };
  for await (const [key, value] of kv.list(range)) {
    lines.push(`${key.join(".")}=${value.join(".")}`);
  }
  return lines.join("\n");
}

/** Provides a storage in memory for the contract suite. */
export function memoryUnderTest(make: () => MemoryKv): StorageUnderTest {
  const data = make();
  const fault = new Fault();
  return {
    attach: () =>
      new KvStorage({ open: async () => faulty(await data.open(), fault) }),
    crash: () => {
      data.crash();
      return Promise.resolve();
    },
    failNextFlush: () => fault.arm(),
    damage: async (group, index) => {
      const kv = await data.open();
      await damageEntry(kv, group, index);
      await kv.close();
    },
    fingerprint: () => Promise.resolve(JSON.stringify(data.rows())),
    dispose: () => Promise.resolve(),
  };
}
