/**
 * Tests `MemoryStorage` against the storage contract, and its simulated faults.
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import type { SnapshotReader } from "../../../src/contracts/storage.ts";
import {
  storageCases,
  type StorageUnderTest,
} from "../../../src/testing/mod.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import {
  append,
  command,
  commands,
  createGroup,
  DEPLOYMENT,
  metaAt,
} from "../../../src/testing/suites/storage_samples.ts";

/** Stores each group write separately, so that a crash can truncate a batch. */
function splitBatches(storage: MemoryStorage): MemoryStorage {
  const write = storage.write.bind(storage);
  storage.write = async (batch, options) => {
    await Promise.all(batch.map((one) => write([one], options)));
  };
  return storage;
}

/**
 * @param keepUnflushed If set, each crash keeps this many unflushed group
 * writes. By default, a crash loses all unflushed batches.
 */
function underTest(keepUnflushed?: number): StorageUnderTest {
  let isFailing = false;
  let flushes = 0;
  const onFlush = () => {
    flushes++;
    if (!isFailing) return;
    isFailing = false;
    throw new Error("The disk is broken");
  };
  let last = new MemoryStorage({ onFlush });
  return {
    attach: () => {
      last = last.attach();
      return keepUnflushed === undefined ? last : splitBatches(last);
    },
    crash: () => {
      last = last.crash({ keepUnflushed });
      return Promise.resolve();
    },
    failNextFlush: () => void (isFailing = true),
    damage: (group, index) => {
      last.damage(group, index);
      return Promise.resolve();
    },
    fingerprint: () => Promise.resolve(`${flushes}`),
    dispose: () => Promise.resolve(),
  };
}

describe("MemoryStorage", () => {
  for (
    const { name, run } of storageCases({ create: underTest, snapshots: true })
  ) {
    it(name, run);
  }
});

/** Runs the storage case whose name contains `part`. */
async function runCase(
  part: string,
  create: () => StorageUnderTest,
): Promise<void> {
  const cases = storageCases({ create, snapshots: true });
  const found = cases.find(({ name }) => name.includes(part));
  assert(found !== undefined);
  await found.run();
}

describe("storageCases()", () => {
  it("accepts a storage that truncates unacknowledged batches between group writes", async () => {
    await runCase("an unresolved batch", () => underTest(3));
  });

  it("accepts a storage that counts only payloads towards maxBytes", async () => {
    await runCase("most maxBytes", () => {
      const data = underTest();
      const attach = () => {
        const storage = data.attach();
        const read = storage.read.bind(storage);
        // MemoryStorage adds 32 bytes for each entry.
        storage.read = (range) =>
          read({ ...range, maxBytes: range.maxBytes * 1.032 });
        return storage;
      };
      return { ...data, attach };
    });
  });

  it("does not close a storage after a crash", async () => {
    let crashes = 0;
    const create = () => {
      const data = underTest();
      const attach = () => {
        const storage = data.attach();
        const close = storage.close.bind(storage);
        const before = crashes;
        storage.close = () => {
          assertEquals(crashes, before, "close() was called after a crash");
          return close();
        };
        return storage;
      };
      const crash = () => {
        crashes++;
        return data.crash();
      };
      return { ...data, attach, crash };
    };
    for (const { run } of storageCases({ create, snapshots: true })) {
      await run();
    }
    assert(crashes > 0);
  });

  /**
   * Runs a case on a storage whose snapshot readers are wrong. `newest` returns
   * the newest snapshot.
   */
  async function runWithReaders(
    part: string,
    spoil: (
      reader: SnapshotReader,
      newest: () => Promise<SnapshotReader | undefined>,
    ) => SnapshotReader,
  ): Promise<void> {
    await runCase(part, () => {
      const data = underTest();
      const attach = () => {
        const storage = data.attach();
        const open = storage.snapshotReader.bind(storage);
        storage.snapshotReader = async (group) => {
          const reader = await open(group);
          return reader && spoil(reader, () => open(group));
        };
        return storage;
      };
      return { ...data, attach };
    });
  }

  it("detects a storage that deletes a snapshot while it is being read", async () => {
    const running = runWithReaders(
      "until it is released",
      (reader, newest) => ({
        ...reader,
        async *chunks(from) {
          if ((await newest())?.token !== reader.token) {
            throw new RaftError("compacted", "Cannot read the snapshot");
          }
          yield* reader.chunks(from);
        },
      }),
    );
    await assertRejects(() => running, RaftError, "Cannot read the snapshot");
  });

  it("detects a storage whose tokens depend only on the index and the term", async () => {
    const running = runWithReaders("the same token", (reader) => ({
      ...reader,
      token: `${reader.meta.term}-${reader.meta.index}`,
    }));
    await assertRejects(() => running, Error, "have the same token");
  });
});

/** A disk whose flushes end when the test calls `release`. */
class SlowDisk {
  readonly #held: (() => void)[] = [];
  flushes = 0;

  onFlush = (): Promise<void> => {
    this.flushes++;
    return new Promise((resolve) => this.#held.push(resolve));
  };

  release(): void {
    this.#held.shift()?.();
  }
}

/** Runs all pending microtasks. */
async function drainMicrotasks(): Promise<void> {
  for (let i = 0; i < 20; i++) await Promise.resolve();
}

async function opened(storage: MemoryStorage): Promise<MemoryStorage> {
  await storage.open({ deployment: DEPLOYMENT });
  return storage;
}

async function lastIndex(storage: MemoryStorage): Promise<number | undefined> {
  const { groups } = await storage.open({ deployment: DEPLOYMENT });
  return groups[0]?.lastIndex;
}

describe("MemoryStorage on a slow disk", () => {
  it("does not resolve a write before its flush ends (H45)", async () => {
    const disk = new SlowDisk();
    const storage = await opened(new MemoryStorage({ onFlush: disk.onFlush }));
    const done: string[] = [];
    storage.write([createGroup(1)]).then(() => done.push("first"));
    await drainMicrotasks();
    storage.write([append(1, [command(1, 1)])]).then(() => done.push("second"));
    await drainMicrotasks();
    assertEquals(done, []);
    disk.release();
    await drainMicrotasks();
    assertEquals(done, ["first"]);
    disk.release();
    await drainMicrotasks();
    assertEquals(done, ["first", "second"]);
    assertEquals(disk.flushes, 2);
  });

  it("copies only durable data, and the copies are independent", async () => {
    const disk = new SlowDisk();
    const storage = await opened(new MemoryStorage({ onFlush: disk.onFlush }));
    const first = storage.write([createGroup(1), append(1, [command(1, 1)])]);
    await drainMicrotasks();
    disk.release();
    await first;
    const second = storage.write([append(1, [command(1, 2)])]);
    await drainMicrotasks();
    const copy = storage.copy();
    disk.release();
    await second;
    assertEquals(await lastIndex(copy), 1);
    assertEquals(await lastIndex(storage.crash()), 2);
  });

  it("loses exactly the unflushed writes in a crash", async () => {
    const disk = new SlowDisk();
    const storage = await opened(new MemoryStorage({ onFlush: disk.onFlush }));
    const first = storage.write([createGroup(1), append(1, [command(1, 1)])]);
    await drainMicrotasks();
    const lost = [2, 3].map((index) =>
      assertRejects(() => storage.write([append(1, [command(1, index)])]))
    );
    disk.release();
    await first;
    const left = storage.crash();
    await Promise.all(lost);
    assertEquals(await lastIndex(left), 1);
    await assertRejects(() => storage.write([append(1, [command(1, 2)])]));
  });

  for (const kept of [0, 1, 2, 3]) {
    it(`keeps ${kept} unflushed batches in a crash with keepUnflushed: ${kept}`, async () => {
      const disk = new SlowDisk();
      const storage = await opened(
        new MemoryStorage({ onFlush: disk.onFlush }),
      );
      const first = storage.write([createGroup(1), append(1, [command(1, 1)])]);
      await drainMicrotasks();
      disk.release();
      await first;
      for (const index of [2, 3, 4]) {
        storage.write([append(1, [command(1, index)])]).catch(() => {});
      }
      const left = storage.crash({ keepUnflushed: kept });
      assertEquals(await lastIndex(left), 1 + kept);
    });
  }

  it("does not flush for a batch with sync: false", async () => {
    let flushes = 0;
    const onFlush = () => void flushes++;
    const storage = await opened(new MemoryStorage({ onFlush }));
    await storage.write([createGroup(1)]);
    const hardState = { term: 1, vote: null, commit: 0 };
    const lazy = [{ group: 1, hardState, entries: [] }];
    await storage.write(lazy, { sync: false });
    assertEquals(flushes, 1);
    await storage.close();
    assertEquals(flushes, 2);
  });
});

describe("MemoryStorage with a snapshot", () => {
  it("rejects entries that the snapshot already contains (H64)", async () => {
    const storage = await opened(new MemoryStorage());
    await storage.write([createGroup(1), append(1, commands(1, 1, 9))]);
    const writer = await storage.snapshotWriter(1, metaAt(6, 1));
    await writer.commit();
    await assertRejects(
      () => storage.write([append(1, [command(2, 6)])]),
      RangeError,
      "entry 6 is already in the snapshot at index 6",
    );
    await storage.write([append(1, [command(2, 7)])]);
    assertEquals(await lastIndex(storage.crash()), 7);
  });
});
