/** Tests the storage contract on an engine in memory. */
import { describe, it } from "node:test";
import { storageCases } from "../../../../src/testing/mod.ts";
import {
  memoryUnderTest,
  SMALL_LIMITS,
} from "../../../support/storage/kv/kv_fixtures.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";

describe("KvStorage in memory", () => {
  const create = () => memoryUnderTest(() => new MemoryKv());
  for (const { name, run } of storageCases({ create, snapshots: true })) {
    it(name, run);
  }
});

describe("KvStorage in memory with very small commits", () => {
  const create = () =>
    memoryUnderTest(() => new MemoryKv({ limits: SMALL_LIMITS }));
  for (const { name, run } of storageCases({ create, snapshots: true })) {
    it(name, run);
  }
});
