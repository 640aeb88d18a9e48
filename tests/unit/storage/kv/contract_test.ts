/** Tests the storage contract on an engine in memory. */
import { describe, it } from "node:test";
import { storageCases } from "../../../../src/testing/mod.ts";
import { SMALL_LIMITS } from "../../../support/storage/kv/kv_fixtures.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";

describe("KvStorage in memory", () => {
  const engine = () => new MemoryKv();
  for (const { name, run } of storageCases({ engine })) {
    it(name, run);
  }
});

describe("KvStorage in memory with very small commits", () => {
  const engine = () => new MemoryKv({ limits: SMALL_LIMITS });
  for (const { name, run } of storageCases({ engine })) {
    it(name, run);
  }
});
