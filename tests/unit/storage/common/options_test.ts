import { describe, it } from "node:test";
import { assertNotEquals, assertThrows } from "@std/assert";
import { randomId } from "../../../../storage/common/options.ts";
import { KvStorage } from "../../../../storage/kv/mod.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import { inTwoSeededRuns } from "../../../support/seeded_runtime.ts";
import { MemoryKv } from "../../../support/storage/kv/memory_kv.ts";

const directory = "data";
const open = () => new MemoryKv().open();

describe("The constructor of a storage", () => {
  const outOfRange: Readonly<Record<string, () => unknown>> = {
    segmentBytes: () => new WalStorage({ directory, segmentBytes: 255 }),
    retainSnapshots: () =>
      new WalStorage({ directory, tuning: { retainSnapshots: 0 } }),
    storageId: () => {
      const options = { open, storageId: "0F" };
      return new KvStorage(options);
    },
    tailBytes: () =>
      new KvStorage({ open, tuning: { tailBytes: (64 << 20) + 1 } }),
  };
  for (const [name, create] of Object.entries(outOfRange)) {
    it(`names ${name} if it is out of range`, () => {
      assertThrows(create, RangeError, name);
    });
  }

  it("suggests the right name for a misspelled option", () => {
    const options = { directory, segmentByte: 1 };
    assertThrows(() => new WalStorage(options), TypeError, '"segmentBytes"');
  });
});

describe("randomId()", () => {
  it("differs after a restart, even if the runtime has a fixed seed (H80)", async () => {
    const [first, second] = await inTwoSeededRuns(randomId);
    assertNotEquals(first, second);
  });
});
