/**
 * Simulates a power loss before every single operation of a run with temporary
 * files, commits, pruning and removal. The disk keeps any part of the unflushed
 * data. In every case, committed snapshots must exist, incomplete ones must not
 * be visible, and durably removed ones must not return (H51, H54).
 */
import { basename, dirname } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { SnapshotStore } from "../../../../../storage/wal/snapshots/store.ts";
import {
  type CrashChoices,
  FakeFileSystem,
} from "../../../../support/storage/wal/fake_file_system.ts";
import { STRIDE } from "../../../../support/effort.ts";
import {
  makeData,
  openOn,
  readContents,
  richMeta,
  storedIndexes,
  storeOn,
  storeSnapshot,
  wholeAt,
} from "../snapshot_fixtures.ts";

const BYTES = 1500;
const TOKEN = "the leader's very bytes";

/** Thrown by every operation after the power loss. */
class PowerLoss extends Error {}

/** What the store has guaranteed so far. */
interface Promises {
  /** Indexes of the snapshots of group 1 that must exist. */
  committed: number[];
  /**
   * Indexes of snapshots of group 1 that may exist in addition to those in
   * `committed`.
   */
  begun: number[];
  /** True if group 2 must not exist. */
  isGroup2Gone: boolean;
  /**
   * Number of bytes of the unfinished snapshot at index 11 that must survive a
   * crash of the process. A power loss may delete them.
   */
  suspended: number;
}

/**
 * Writes a temporary file of the snapshot at index 11, up to the offset `end`.
 */
async function writeTemporary(store: SnapshotStore, end: number) {
  const data = makeData(11, BYTES);
  const writer = await store.writer(1, richMeta(11), { token: TOKEN });
  await writer.write(data.subarray(writer.offset, end));
  return writer;
}

/** Runs all operations and updates `promises` after each. */
async function run(disk: FakeFileSystem, promises: Promises): Promise<void> {
  const store = storeOn(disk, { retain: 1 });
  await store.open();
  promises.begun = [5];
  await storeSnapshot(store, 1, richMeta(5), [makeData(5, BYTES)]);
  promises.committed = [5];
  promises.isGroup2Gone = false;
  await storeSnapshot(store, 2, richMeta(5), [makeData(2, 20)]);
  promises.begun = [8];
  await storeSnapshot(store, 1, richMeta(8), [makeData(8, BYTES)]);
  promises.committed = [8];
  promises.begun = [5];
  store.prune(1);
  await (await writeTemporary(store, 600)).suspend();
  promises.suspended = 600;
  await (await writeTemporary(store, 900)).suspend();
  promises.suspended = 900;
  await store.removeGroup(2);
  promises.isGroup2Gone = true;
  const last = await writeTemporary(store, BYTES);
  promises.begun = [5, 11];
  promises.suspended = 0;
  await last.commit();
  promises.committed = [8, 11];
  store.prune(1);
  promises.committed = [11];
  promises.begun = [5, 8];
  // Overwrite the snapshot. A crash must leave one of the two versions intact.
  await storeSnapshot(store, 1, richMeta(11), [makeData(11, BYTES)]);
  await store.close();
}

/** Checks that the store has kept all guarantees and still works. */
async function check(disk: FakeFileSystem, promises: Promises): Promise<void> {
  const { store, found } = await openOn(disk);
  for (const file of [...found.values()].flat()) {
    assertEquals(file.state, "whole", file.path);
  }
  const indexes = storedIndexes(store, 1);
  for (const index of promises.committed) {
    assert(indexes.includes(index), `${index} is missing`);
  }
  for (const index of indexes) {
    const { begun, committed } = promises;
    assert(
      [...begun, ...committed].includes(index),
      `${index} should not exist`,
    );
    const data = await readContents(store, wholeAt(store, 1, index));
    assertEquals(data, makeData(index, BYTES));
  }
  if (promises.isGroup2Gone) assertEquals(found.has(2), false);
  const writer = await store.writer(1, richMeta(11), { token: TOKEN });
  await writer.write(makeData(11, BYTES), 0);
  await writer.commit();
  const data = await readContents(store, wholeAt(store, 1, 11));
  assertEquals(data, makeData(11, BYTES));
  const isTemporary = (path: string) =>
    basename(dirname(path)) === "1" && path.endsWith(".part");
  assertEquals(disk.paths().filter(isTemporary), []);
  assertEquals(disk.openCount, 0);
}

/**
 * Checks a crash of the process without a power loss. The stored part of the
 * unfinished snapshot must survive.
 */
async function checkKilled(
  disk: FakeFileSystem,
  promises: Promises,
): Promise<void> {
  const store = storeOn(disk);
  const writer = await store.writer(1, richMeta(11), { token: TOKEN });
  assert(writer.offset >= promises.suspended, "the temporary is too short");
  await writer.suspend();
  await check(disk, promises);
}

/**
 * Checks that whatever a second process finds on opening the store survives a
 * later power loss, because that process relies on it (H51).
 */
async function checkFound(disk: FakeFileSystem): Promise<void> {
  disk.onOperation = () => {};
  const { store, found } = await openOn(disk);
  // A new snapshot must be durable even if the first process never synced its
  // parent directory.
  await storeSnapshot(store, 3, richMeta(3), [makeData(3, 10)]);
  const after = disk.crash();
  const { found: again } = await openOn(after);
  for (const [group, files] of found) {
    assertEquals(again.get(group), files, `group ${group}`);
  }
  assertEquals(again.get(3)?.length, 1);
}

/**
 * Yields the cases to test after a power loss: the disk kept none, some or all
 * of the unsynced data.
 */
function* allChoices(): Generator<CrashChoices> {
  for (let names = 0; names < 7; names++) {
    for (const part of [0, 0.5, 1]) {
      yield {
        keepNames: (count) => Math.min(names, count),
        keepBytes: (count) => Math.ceil(count * part),
      };
    }
  }
  // Keep a random selection of sectors.
  for (let seed = 1; seed < 4; seed++) {
    let state = seed;
    yield {
      keepNames: (count) => count,
      keepBytes: (count) => {
        state = (Math.imul(state, 48_271) >>> 0) % 0x7fff_ffff;
        return state % 2 === 0 ? 0 : count;
      },
    };
  }
}

function nothingPromised(): Promises {
  return { committed: [], begun: [], isGroup2Gone: true, suspended: 0 };
}

describe("SnapshotStore after a power loss", () => {
  it("keeps every guarantee, whichever operation the power loss interrupts", async () => {
    let states = 0;
    let isThrough = false;
    for (let step = 0; !isThrough; step++) {
      const disk = new FakeFileSystem();
      const promises = nothingPromised();
      let left = step;
      disk.onOperation = () => {
        if (left-- <= 0) throw new PowerLoss();
      };
      try {
        await run(disk, promises);
        isThrough = true;
      } catch (error) {
        assert(left < 0, String(error));
      }
      for (const choices of allChoices()) {
        if (states++ % STRIDE === 0) await check(disk.crash(choices), promises);
      }
      await checkKilled(disk.kill(), promises);
      await checkFound(disk);
    }
    assert(states > 1000, `only ${states} states were found`);
  });
});
