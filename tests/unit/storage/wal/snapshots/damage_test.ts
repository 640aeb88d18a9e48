/**
 * Tests damaged snapshot files. The store must return correct data or an error
 * with file and offset, but never wrong data (H49, H60, H61).
 */
import { dirname } from "node:path";
import { describe, it } from "node:test";
import { crc32 } from "node:zlib";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../../src/contracts/errors.ts";
import type { WholeSnapshotFile } from "../../../../../storage/wal/snapshots/snapshot_file.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../../support/storage/wal/fake_file_system.ts";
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
} from "../snapshot_fixtures.ts";

const PATH = snapshotPath(1, "0000000000000007-2.snap");
const DATA = makeData(1, 900);

/** Creates a disk with one snapshot of three chunks. */
async function recorded(): Promise<
  { disk: FakeFileSystem; file: WholeSnapshotFile; bytes: Uint8Array }
> {
  const disk = new FakeFileSystem();
  const store = storeOn(disk);
  for (const end of [300, 600, 900]) {
    const writer = await store.writer(1, richMeta(7), { token: "t" });
    await writer.write(DATA.subarray(end - 300, end));
    if (end < 900) await writer.suspend();
    else await writer.commit();
  }
  return { disk, file: wholeAt(store, 1, 7), bytes: disk.get(PATH) };
}

/**
 * Checks that opening the store reports the file as damaged, with an offset.
 */
async function assertDamaged(
  bytes: Uint8Array,
  path: string = PATH,
): Promise<RaftError> {
  const disk = new FakeFileSystem();
  disk.put(path, bytes);
  const before = disk.fingerprint();
  const { found } = await openOn(disk);
  const [file] = [...found.values()].flat();
  assert(file?.state === "damaged", "the file was accepted");
  assertEquals([file.index, file.term, file.path], [7, 2, path]);
  assertEquals([file.problem.code, file.problem.file], ["corrupt", path]);
  const { offset } = file.problem;
  assert(offset !== undefined && offset >= 0 && offset <= bytes.length);
  assertEquals(disk.fingerprint(), before, "opening changed the disk");
  assertEquals(disk.openCount, 0);
  return file.problem;
}

describe("SnapshotStore with a flipped byte in a snapshot file", () => {
  it("reports the damaged file when the store opens", async () => {
    const { bytes } = await recorded();
    for (let at = 0; at < bytes.length; at++) {
      const flipped = bytes.slice();
      flipped[at] = (flipped[at] ?? 0) ^ (1 << (at % 8));
      await assertDamaged(flipped);
    }
  });

  it("gives a reader only correct data before it reports the damage", async () => {
    const { disk, file, bytes } = await recorded();
    for (let at = 0; at < bytes.length; at++) {
      const flipped = bytes.slice();
      flipped[at] = (flipped[at] ?? 0) ^ (1 << (at % 8));
      disk.put(PATH, flipped);
      const reader = storeOn(disk).reader(file);
      let read = 0;
      const error = await assertRejects(async () => {
        for await (const chunk of reader.chunks()) {
          assertEquals(chunk, DATA.subarray(read, read + chunk.length));
          read += chunk.length;
        }
      }, RaftError);
      const { code, file: path, offset } = error;
      assertEquals([code, path], ["corrupt", PATH]);
      assert(offset !== undefined && offset <= at, `${offset} for ${at}`);
    }
  });

  it("reports damage only to readers of the damaged chunk", async () => {
    const { disk, file, bytes } = await recorded();
    const isBefore = bytes.length - 20 - 308;
    for (let at = isBefore; at < bytes.length; at++) {
      const flipped = bytes.slice();
      flipped[at] = (flipped[at] ?? 0) ^ 1;
      disk.put(PATH, flipped);
      const reader = storeOn(disk).reader(file);
      await assertRejects(() => readAll(reader, 700), RaftError);
    }
    // The reader skips the data before its offset, so it does not detect damage
    // there.
    const flipped = bytes.slice();
    flipped[isBefore - 1] = (flipped[isBefore - 1] ?? 0) ^ 1;
    disk.put(PATH, flipped);
    const reader = storeOn(disk).reader(file);
    assertEquals(await readAll(reader, 700), DATA.subarray(700));
  });
});

describe("SnapshotStore with a snapshot file of the wrong length", () => {
  it("reports damage for every wrong length", async () => {
    const { disk, file, bytes } = await recorded();
    for (let length = 0; length < bytes.length; length++) {
      const cut = bytes.subarray(0, length);
      await assertDamaged(cut);
      disk.put(PATH, cut);
      const error = await assertRejects(
        () => readAll(storeOn(disk).reader(file)),
        RaftError,
      );
      assertEquals([error.code, error.file], ["corrupt", PATH]);
    }
    await assertDamaged(new Uint8Array([...bytes, 0]));
    await assertDamaged(new Uint8Array([...bytes, ...bytes]));
  });

  it("reports missing, duplicated and swapped chunks as damage (H61, H65)", async () => {
    const { bytes } = await recorded();
    const end = bytes.length - 20;
    const start = end - 3 * 308;
    const header = bytes.subarray(0, start);
    const footer = bytes.subarray(end);
    const chunk = (i: number) =>
      bytes.subarray(start + i * 308, start + (i + 1) * 308);
    for (
      const order of [[0, 1], [1, 2], [0, 1, 2, 2], [0, 2, 1], [1, 0, 2], []]
    ) {
      const parts = [header, ...order.map(chunk), footer];
      const mixed = new Uint8Array(parts.flatMap((part) => [...part]));
      await assertDamaged(mixed);
    }
  });
});

describe("SnapshotStore with a lost write in a snapshot file", () => {
  it("reports damage even if an old valid chunk is at the same position (H61)", async () => {
    const { disk, file, bytes } = await recorded();
    const older = new FakeFileSystem();
    const other = await storeSnapshot(storeOn(older), 1, richMeta(7), [
      makeData(2, 300),
    ]);
    const end = bytes.length - 20;
    const start = end - 3 * 308;
    const mixed = bytes.slice();
    mixed.set(older.get(other.path).subarray(start, start + 308), start);
    await assertDamaged(mixed);
    disk.put(PATH, mixed);
    const reader = storeOn(disk).reader(file);
    const error = await assertRejects(() => readAll(reader), RaftError);
    assertEquals([error.code, error.offset], ["corrupt", end]);
  });
});

describe("SnapshotStore with a snapshot file in the wrong place", () => {
  it("rejects a snapshot of another group, index or term (H61)", async () => {
    const { bytes } = await recorded();
    await assertDamaged(bytes, snapshotPath(2, "0000000000000007-2.snap"));
    for (const name of ["0000000000000008-2", "0000000000000007-3"]) {
      const disk = new FakeFileSystem();
      disk.put(snapshotPath(1, `${name}.snap`), bytes);
      const { store } = await openOn(disk);
      assertEquals(store.files(1).map(({ state }) => state), ["damaged"]);
    }
  });

  it("rejects a snapshot of another data directory (H58, H61)", async () => {
    const disk = new FakeFileSystem();
    const otherStore = storeOn(disk, { storageId: "f".repeat(32) });
    await storeSnapshot(otherStore, 1, richMeta(7), [DATA]);
    const problem = await assertDamaged(disk.get(PATH));
    assert(problem.message.includes("f".repeat(32)), problem.message);
  });
});

describe("SnapshotStore", () => {
  it("finds the previous snapshot if the newest file is missing", async () => {
    const disk = new FakeFileSystem();
    await storeSnapshot(storeOn(disk), 1, richMeta(5), [DATA]);
    const gone = await storeSnapshot(storeOn(disk), 1, richMeta(7), [DATA]);
    disk.remove(gone.path);
    assertEquals(storedIndexes((await openOn(disk)).store, 1), [5]);
    disk.remove(wholeAt((await openOn(disk)).store, 1, 5).path);
    disk.remove(dirname(gone.path));
    assertEquals((await openOn(disk)).found.size, 0);
  });

  it("quarantines a damaged file and never reads it again (H49)", async () => {
    const { disk, bytes } = await recorded();
    await storeSnapshot(storeOn(disk), 1, richMeta(5), [DATA]);
    const cut = bytes.subarray(0, 100);
    disk.put(PATH, cut);
    const { store } = await openOn(disk);
    const [damaged] = store.files(1);
    assert(damaged?.state === "damaged");
    await store.quarantine(damaged);
    assertEquals(storedIndexes(store, 1), [5]);
    const after = disk.crash();
    assertEquals(after.get(`${PATH}.damaged`), cut);
    assertEquals(storedIndexes((await openOn(after)).store, 1), [5]);
  });

  it("rejects another format version with unsupportedFormat and leaves the file unchanged", async () => {
    const { disk, bytes } = await recorded();
    const other = bytes.slice();
    other[8] = 2;
    new DataView(other.buffer).setUint32(
      12,
      crc32(other.subarray(0, 12)),
      true,
    );
    disk.put(PATH, other);
    const error = await assertRejects(() => openOn(disk), RaftError);
    assertEquals(
      [error.code, error.file, error.offset],
      ["unsupportedFormat", PATH, 0],
    );
    assertEquals(disk.get(PATH), other);
    assertEquals(disk.openCount, 0);
  });

  it("reports storageFailed, not corrupt, if the disk cannot read a file", async () => {
    const { disk, file } = await recorded();
    disk.onOperation = ({ type }) => {
      if (type === "read") throw new SystemError("EIO", "read");
    };
    const [found] = (await storeOn(disk).open()).get(1) ?? [];
    assert(found?.state === "damaged");
    assertEquals(found.problem.code, "storageFailed");
    const reading = await assertRejects(
      () => readContents(storeOn(disk), file),
      RaftError,
    );
    assertEquals(reading.code, "storageFailed");
    assertEquals(disk.openCount, 0);
  });
});
