/**
 * Tests concurrent calls of the snapshot store, including `close`. The store
 * may report a snapshot as stored only when its directory is durable (H51). A
 * new group must not use files of a destroyed one. A closed store must not
 * change files.
 */
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../../src/contracts/errors.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../../support/storage/wal/fake_file_system.ts";
import {
  makeData,
  openOn,
  richMeta,
  storedIndexes,
  storeOn,
  storeSnapshot,
  wholeAt,
} from "../snapshot_fixtures.ts";
import { DIRECTORY } from "../../../../support/storage/wal/fixtures.ts";

/** Runs all pending microtasks. */
async function settle(): Promise<void> {
  for (let turn = 0; turn < 200; turn++) await Promise.resolve();
}

/**
 * Blocks the first matching operation until the returned function is called.
 */
function gate(
  disk: FakeFileSystem,
  matches: (
    operation: { readonly type: string; readonly path: string },
  ) => boolean,
): () => void {
  let open = () => {};
  const opened = new Promise<void>((resolve) => {
    open = resolve;
  });
  let isMet = false;
  disk.onOperation = (operation) => {
    if (isMet || !matches(operation)) return;
    isMet = true;
    return opened;
  };
  return () => open();
}

describe("SnapshotStore with two concurrent first snapshots", () => {
  it("acknowledges neither until their shared directory is durable (H51)", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    const open = gate(
      disk,
      ({ type, path }) => type === "syncDirectory" && path === DIRECTORY,
    );
    const first = store.writer(1, richMeta(3));
    let isStored = false;
    const second = storeSnapshot(store, 2, richMeta(5), [makeData(5, 100)])
      .then(() => isStored = true);
    await settle();
    const after = disk.crash();
    const found = storedIndexes((await openOn(after)).store, 2);
    assertEquals(found, isStored ? [5] : []);
    open();
    await second;
    await (await first).abort();
  });
});

describe("SnapshotStore with a writer that is being created", () => {
  it("waits for the writer before it closes, and keeps the temporary file", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    const temporary = await store.writer(1, richMeta(8), { token: "t" });
    await temporary.write(makeData(8, 1000));
    await temporary.suspend();
    const open = gate(disk, ({ type }) => type === "read");
    const beginning = store.writer(1, richMeta(8), { token: "t" });
    await settle();
    let isClosed = false;
    const closing = store.close().then(() => isClosed = true);
    await settle();
    assertEquals(isClosed, false, "close did not wait for the open file");
    open();
    await closing;
    await beginning.then((writer) => writer.abort(), () => {});
    assertEquals(disk.openCount, 0);
    const writer = await storeOn(disk).writer(1, richMeta(8), { token: "t" });
    assertEquals(writer.offset, 1000);
    await writer.abort();
  });

  it("purges and removes a group without listing the other groups", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    for (const group of [1, 2]) {
      await storeSnapshot(store, group, richMeta(5), [makeData(5, 100)]);
    }
    const list = disk.list.bind(disk);
    const listed: string[] = [];
    disk.list = (path) => (listed.push(...list(path)), list(path));
    await store.purge(1, 5);
    await store.removeGroup(1);
    assertEquals([listed.length > 0, listed.includes("2")], [true, false]);
  });

  it("leaves no files when the group is removed, and accepts a new group with the same id", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    await storeSnapshot(store, 1, richMeta(5), [makeData(5, 100)]);
    const temporary = await store.writer(1, richMeta(8), { token: "t" });
    await temporary.write(makeData(8, 1000));
    await temporary.suspend();
    const open = gate(disk, ({ type }) => type === "read");
    const beginning = store.writer(1, richMeta(8), { token: "t" });
    const removing = store.removeGroup(1);
    await settle();
    open();
    await removing;
    await beginning.then((writer) => writer.abort(), () => {});
    assertEquals(disk.paths(), []);
    assertEquals(disk.openCount, 0);
    // A new group with the same id does not resume the old temporary file.
    // `close` also closes the file of the new temporary file.
    const writer = await store.writer(1, richMeta(8), { token: "t" });
    assertEquals(writer.offset, 0);
    await store.close();
    assertEquals(disk.openCount, 0);
  });
});

describe("SnapshotStore after close", () => {
  it("removes no files, because another process may own the directory", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk, { retain: 1 });
    await storeSnapshot(store, 1, richMeta(5), [makeData(5, 100)]);
    const reader = store.reader(wholeAt(store, 1, 5));
    const newer = await storeSnapshot(store, 1, richMeta(9), [
      makeData(9, 100),
    ]);
    store.prune(1);
    await store.close();
    const before = disk.fingerprint();
    reader.release?.();
    store.prune(1);
    const error = await assertRejects(() => store.remove(newer), RaftError);
    assertEquals(error.code, "stopped");
    await settle();
    assertEquals(disk.fingerprint(), before);
  });
});

describe("SnapshotStore with a temporary file that cannot be removed", () => {
  it("does not resume the temporary file after a failed flush (H44)", async () => {
    const disk = new FakeFileSystem();
    disk.forgetsFailedSyncs = true;
    const store = storeOn(disk);
    const writer = await store.writer(1, richMeta(8), { token: "t" });
    await writer.write(makeData(8, 1000));
    disk.onOperation = ({ type }) => {
      if (type === "sync" || type === "rename" || type === "unlink") {
        throw new SystemError("EIO", type);
      }
    };
    await assertRejects(() => writer.suspend(), RaftError);
    disk.onOperation = ({ type }) => {
      if (type === "rename" || type === "unlink") {
        throw new SystemError("EIO", type);
      }
    };
    const error = await assertRejects(
      () => store.writer(1, richMeta(8), { token: "t" }),
      RaftError,
    );
    assertEquals(error.code, "snapshotFailed");
    // Now the temporary file can be removed, so the next writer starts from the
    // beginning.
    disk.onOperation = () => {};
    const next = await store.writer(1, richMeta(8), { token: "t" });
    assertEquals(next.offset, 0);
    await next.abort();
    assertEquals(disk.paths(), []);
  });
});

describe("SnapshotStore with a directory that cannot be listed", () => {
  it("loses at most the new snapshot", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    await storeSnapshot(store, 1, richMeta(5), [makeData(5, 100)]);
    const list = disk.list.bind(disk);
    disk.list = (path) => {
      throw new SystemError("EMFILE", path);
    };
    const error = await assertRejects(
      () => store.writer(1, richMeta(8)),
      RaftError,
    );
    assertEquals(error.code, "snapshotFailed");
    disk.list = list;
    const writer = await store.writer(1, richMeta(8));
    await writer.write(makeData(8, 100));
    disk.list = (path) => {
      throw new SystemError("EMFILE", path);
    };
    await writer.commit();
    assertEquals(storedIndexes(store, 1), [8, 5]);
  });
});

describe("SnapshotStore with a file that cannot be closed", () => {
  it("keeps the snapshot, because its data is already durable", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    const writer = await store.writer(1, richMeta(8));
    await writer.write(makeData(8, 1000));
    const close = disk.close.bind(disk);
    disk.close = (handle) => {
      close(handle);
      throw new SystemError("EIO", "close");
    };
    await writer.commit();
    await writer.abort();
    assertEquals(storedIndexes(store, 1), [8]);
    await (await store.writer(1, richMeta(9))).abort();
    assertEquals(storedIndexes(store, 1), [8]);
  });
});
