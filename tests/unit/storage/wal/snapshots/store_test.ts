/** Tests the snapshot store without faults: storing, reading and retention. */
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../../src/contracts/errors.ts";
import { FakeFileSystem } from "../../../../support/storage/wal/fake_file_system.ts";
import {
  makeData,
  openOn,
  readAll,
  readContents,
  richMeta,
  snapshotPath,
  storedIndexes,
  storeOn,
  storeSnapshot,
  wholeAt,
  writeAll,
} from "../snapshot_fixtures.ts";
import { DIRECTORY } from "../../../../support/storage/wal/fixtures.ts";

const BIG_BYTES = 600_001;

describe("SnapshotStore", () => {
  it("returns the metadata of a snapshot, and its data from any offset", async () => {
    const disk = new FakeFileSystem();
    const data = makeData(1, BIG_BYTES);
    await storeSnapshot(storeOn(disk), 3, richMeta(7), [data]);
    const { store, found } = await openOn(disk);
    assertEquals([...found.keys()], [3]);
    const file = wholeAt(store, 3, 7);
    assertEquals(file.meta, richMeta(7));
    assertEquals(file.bytes, BIG_BYTES);
    const reader = store.reader(file);
    assertEquals(reader.meta, richMeta(7));
    for (const from of [0, 1, 262_143, 262_144, 300_000, BIG_BYTES]) {
      assertEquals(await readAll(reader, from), data.subarray(from));
    }
  });

  it("writes the same file however the input is chunked", async () => {
    const data = makeData(2, 70_000);
    const files = await Promise.all([1, 999, 70_000].map(async (size) => {
      const disk = new FakeFileSystem();
      const chunks: Uint8Array[] = [];
      for (let at = 0; at < data.length; at += size) {
        chunks.push(data.subarray(at, at + size));
      }
      await storeSnapshot(storeOn(disk), 1, richMeta(5), chunks);
      return disk.fingerprint();
    }));
    assertEquals(new Set(files).size, 1);
  });

  it("stores the snapshot of a witness, which has no data (H89)", async () => {
    const disk = new FakeFileSystem();
    await storeSnapshot(storeOn(disk), 1, richMeta(5), []);
    const { store } = await openOn(disk);
    const file = wholeAt(store, 1, 5);
    assertEquals(await readContents(store, file), new Uint8Array(0));
  });

  it("does not list a snapshot before commit(), and leaves no file after abort()", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    const writer = await store.writer(1, richMeta(5));
    await writer.write(makeData(1, 1000));
    assertEquals(store.files(1), []);
    await writer.abort();
    await writer.abort();
    assertEquals(disk.paths(), []);
    assertEquals(disk.openCount, 0);
    await assertRejects(() => writer.write(new Uint8Array(1)), RangeError);
    await assertRejects(() => writer.commit(), RangeError);
  });

  it("serializes concurrent calls to a writer", async () => {
    const store = storeOn(new FakeFileSystem());
    const data = makeData(4, BIG_BYTES);
    const writer = await store.writer(1, richMeta(5));
    const calls = [
      writer.write(data.subarray(0, 300_000)),
      writer.write(data.subarray(300_000)),
      writer.commit(),
    ];
    await Promise.all(calls);
    assertEquals(await readContents(store, wholeAt(store, 1, 5)), data);
  });

  it("writes one snapshot per group at a time, but many groups concurrently (H73)", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    const groups = Array.from({ length: 40 }, (_, i) => i + 1);
    const writers = await Promise.all(
      groups.map((group) => store.writer(group, richMeta(group))),
    );
    await assertRejects(
      () => store.writer(1, richMeta(50)),
      RangeError,
      "another one is being written",
    );
    await Promise.all(writers.map(async (writer, i) => {
      await writeAll(writer, [makeData(i, 100 + i)]);
      await writer.commit();
    }));
    const { store: again, found } = await openOn(disk);
    assertEquals([...found.keys()].sort((a, b) => a - b), groups);
    for (const group of groups) {
      const file = wholeAt(again, group, group);
      const wanted = makeData(group - 1, 99 + group);
      assertEquals(await readContents(again, file), wanted);
    }
    assertEquals(disk.openCount, 0);
  });

  it("replaces a snapshot of the same index only at commit", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    await storeSnapshot(store, 1, richMeta(5), [makeData(1, 500)]);
    const before = wholeAt(store, 1, 5);
    const writer = await store.writer(1, richMeta(5));
    await writer.write(makeData(2, 700));
    assertEquals(await readContents(store, before), makeData(1, 500));
    await writer.commit();
    const after = wholeAt(store, 1, 5);
    assertEquals(storedIndexes(store, 1), [5]);
    assertEquals(await readContents(store, after), makeData(2, 700));
    assert(before.token !== after.token, "both snapshots have the same token");
    await assertRejects(
      () => readContents(store, before),
      RaftError,
      "another snapshot has replaced it",
    );
  });
});

describe("SnapshotStore.prune", () => {
  it("keeps the newest snapshots and those in the keep list", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk, { retain: 2 });
    for (const index of [5, 8, 11, 14]) {
      await storeSnapshot(store, 1, richMeta(index), [makeData(index, 100)]);
    }
    store.prune(1, [5]);
    assertEquals(storedIndexes(store, 1), [14, 11, 5]);
    store.prune(1);
    assertEquals(storedIndexes(store, 1), [14, 11]);
    assertEquals(storedIndexes((await openOn(disk)).store, 1), [14, 11]);
  });

  it("removes a file only after its last reader was released", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk, { retain: 1 });
    const data = makeData(5, BIG_BYTES);
    const old = await storeSnapshot(store, 1, richMeta(5), [data]);
    const readers = [store.reader(old), store.reader(old)] as const;
    await storeSnapshot(store, 1, richMeta(8), [makeData(8, 10)]);
    store.prune(1);
    assertEquals(
      storedIndexes(store, 1),
      [8],
      "the pruned snapshot is still listed",
    );
    for (const reader of readers) {
      assertEquals(await readAll(reader), data);
      assert(disk.paths().includes(old.path));
      reader.release?.();
      reader.release?.();
    }
    assertEquals(disk.paths().includes(old.path), false);
    const late = assertRejects(
      () => readAll(readers[0]),
      RaftError,
      "another snapshot has replaced it",
    );
    assertEquals((await late).code, "compacted");
  });

  it("does not delete a replacement file when the old file's reader is released", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk, { retain: 1 });
    const old = await storeSnapshot(store, 1, richMeta(5), [makeData(1, 10)]);
    const reader = store.reader(old);
    await storeSnapshot(store, 1, richMeta(8), [makeData(8, 10)]);
    store.prune(1);
    await storeSnapshot(store, 1, richMeta(5), [makeData(2, 20)]);
    reader.release?.();
    const again = wholeAt(store, 1, 5);
    assertEquals(await readContents(store, again), makeData(2, 20));
  });

  it("does not interrupt a reader when its file is removed", async () => {
    const store = storeOn(new FakeFileSystem());
    const data = makeData(5, BIG_BYTES);
    const old = await storeSnapshot(store, 1, richMeta(5), [data]);
    const parts: number[] = [];
    for await (const chunk of store.reader(old).chunks()) {
      parts.push(chunk.length);
      if (parts.length === 1) await store.remove(old);
    }
    assertEquals(parts.reduce((a, b) => a + b, 0), BIG_BYTES);
  });
});

describe("SnapshotStore directories", () => {
  it("are removed by removeGroup(), with all files and unfinished snapshots", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    await storeSnapshot(store, 1, richMeta(5), [makeData(1, 100)]);
    await storeSnapshot(store, 2, richMeta(5), [makeData(2, 100)]);
    const suspended = await store.writer(1, richMeta(8), { token: "a" });
    await suspended.suspend();
    const writer = await store.writer(1, richMeta(9));
    await store.removeGroup(1);
    await store.removeGroup(1);
    await assertRejects(() => writer.commit(), RangeError);
    const after = disk.crash();
    const { found } = await openOn(after);
    assertEquals([...found.keys()], [2]);
    assertEquals(disk.openCount, 0);
    // A group that reuses the id does not see the old files.
    await storeSnapshot(store, 1, richMeta(3), [makeData(3, 100)]);
    assertEquals(storedIndexes(store, 1), [3]);
  });

  it("may contain unrelated files, which are ignored", async () => {
    const disk = new FakeFileSystem();
    const file = await storeSnapshot(storeOn(disk), 1, richMeta(5), []);
    for (const name of ["readme", "5.snap", "0000000000000007-1.snap.bak"]) {
      disk.put(snapshotPath(1, name), makeData(1, 10));
    }
    disk.put(
      join(DIRECTORY, "snapshots", "elsewhere", "0000000000000007-1.snap"),
      makeData(1, 9),
    );
    const { found } = await openOn(disk);
    assertEquals([...found], [[1, [file]]]);
  });
});
