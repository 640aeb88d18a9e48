/**
 * Tests the snapshot store on failing and full disks. A snapshot that cannot be
 * stored leaves nothing behind and does not affect older ones. A failed flush
 * is never retried (H44, H56).
 */
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../../src/contracts/errors.ts";
import type { SnapshotStore } from "../../../../../storage/wal/snapshots/store.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../../support/storage/wal/fake_file_system.ts";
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
import { DIRECTORY } from "../../../../support/storage/wal/fixtures.ts";

const BYTES = 700_000;

/** Creates a store with a snapshot at index 5. */
async function started(): Promise<
  { disk: FakeFileSystem; store: SnapshotStore }
> {
  const disk = new FakeFileSystem();
  const store = storeOn(disk);
  await storeSnapshot(store, 1, richMeta(5), [makeData(5, 1000)]);
  return { disk, store };
}

/**
 * Checks that the old snapshot is unchanged and that a new one can be stored.
 */
async function assertUnharmed(
  disk: FakeFileSystem,
  store: SnapshotStore,
): Promise<void> {
  assertEquals(storedIndexes(store, 1), [5]);
  assertEquals(disk.paths().length, 1, "a temporary is left over");
  assertEquals(disk.openCount, 0);
  await storeSnapshot(store, 1, richMeta(9), [makeData(9, 1000)]);
  const after = disk.crash();
  const { store: again } = await openOn(after);
  assertEquals(storedIndexes(again, 1), [9, 5]);
  assertEquals(
    await readContents(again, wholeAt(again, 1, 9)),
    makeData(9, 1000),
  );
}

/** Tries to store a snapshot at index 8 with two writes and a commit. */
async function attempt(store: SnapshotStore, token?: string): Promise<void> {
  const data = makeData(8, BYTES);
  const writer = await store.writer(1, richMeta(8), { token });
  try {
    for (let at = 0; at < BYTES; at += 350_000) {
      await writer.write(data.subarray(at, at + 350_000));
    }
    await writer.commit();
  } finally {
    await writer.abort();
    await writer.suspend();
  }
}

async function assertFails(
  store: SnapshotStore,
  token?: string,
): Promise<RaftError> {
  const error = await assertRejects(() => attempt(store, token), RaftError);
  assertEquals(error.code, "snapshotFailed");
  assert(
    error.file?.startsWith(
      join(DIRECTORY, "snapshots", "1", "0000000000000008-2"),
    ),
  );
  return error;
}

describe("SnapshotStore on a full disk", () => {
  it("rejects only the snapshot that does not fit and keeps the older one (H56)", async () => {
    for (const room of [0, 10, 300, 300_000, 650_000, BYTES]) {
      for (const token of [undefined, "t"]) {
        const { disk, store } = await started();
        disk.capacity = disk.get(wholeAt(store, 1, 5).path).length + room;
        const error = await assertFails(store, token);
        assert(error.cause instanceof SystemError, "the cause is missing");
        assertEquals(error.cause.code, "ENOSPC");
        assert(error.message.includes("the disk is full"), error.message);
        disk.capacity = Infinity;
        await assertUnharmed(disk, store);
      }
    }
  });

  it("stores the next snapshot when there is space again", async () => {
    const { disk, store } = await started();
    disk.capacity = 300_000;
    await assertFails(store);
    disk.capacity = Infinity;
    await attempt(store);
    assertEquals(storedIndexes(store, 1), [8, 5]);
  });
});

describe("SnapshotStore on a failing disk", () => {
  it("loses only the new snapshot if its flush fails, and never retries the flush (H44)", async () => {
    for (const token of [undefined, "t"]) {
      const { disk, store } = await started();
      disk.forgetsFailedSyncs = true;
      let syncs = 0;
      disk.onOperation = ({ type }) => {
        if (type === "sync" && syncs++ === 0) throw new SystemError("EIO", "");
      };
      await assertFails(store, token);
      assertEquals(syncs, 1, "the flush was retried");
      // The failed flush may have lost data, so the next writer must start from
      // the beginning.
      const writer = await store.writer(1, richMeta(8), { token });
      assertEquals(writer.offset, 0);
      await writer.abort();
      await assertUnharmed(disk, store);
    }
  });

  it("keeps no temporary file if the flush fails when the writer is suspended (H44)", async () => {
    const { disk, store } = await started();
    const writer = await store.writer(1, richMeta(8), { token: "t" });
    await writer.write(makeData(8, 1000));
    disk.onOperation = ({ type }) => {
      if (type === "sync") throw new SystemError("EIO", "");
    };
    const error = await assertRejects(() => writer.suspend(), RaftError);
    assertEquals(error.code, "snapshotFailed");
    disk.onOperation = () => {};
    await assertUnharmed(disk, store);
  });

  it("loses only the new snapshot if its file cannot be opened, written or renamed", async () => {
    for (const fault of ["open", "write", "rename"]) {
      const { disk, store } = await started();
      disk.onOperation = ({ type, path }) => {
        const isTemporary = path.endsWith(".part");
        if (type === fault && isTemporary) throw new SystemError("EIO", path);
      };
      await assertFails(store);
      disk.onOperation = () => {};
      await assertUnharmed(disk, store);
    }
  });

  it("rejects all changes after a failed directory sync (H44, H51)", async () => {
    const { disk, store } = await started();
    let isBroken = true;
    disk.onOperation = ({ type }) => {
      if (type === "syncDirectory" && isBroken) {
        throw new SystemError("EIO", "");
      }
    };
    const first = await assertRejects(() => attempt(store), RaftError);
    assertEquals(first.code, "storageFailed");
    assertEquals(storedIndexes(store, 1), [5], "the failed snapshot is listed");
    isBroken = false;
    for (
      const call of [
        () => store.writer(2, richMeta(3)),
        () => store.removeGroup(1),
        () => store.remove(wholeAt(store, 1, 5)),
      ]
    ) {
      assertEquals(await assertRejects(call, RaftError), first);
    }
    const after = disk.crash();
    assertEquals(storedIndexes((await openOn(after)).store, 1), [5]);
  });

  it("syncs a directory later if no file handle was free (H51)", async () => {
    for (
      const folder of [
        DIRECTORY,
        join(DIRECTORY, "snapshots"),
        join(DIRECTORY, "snapshots", "1"),
      ]
    ) {
      const disk = new FakeFileSystem();
      const store = storeOn(disk, { retain: 1 });
      let isExhausted = true;
      disk.onOperation = ({ type, path }) => {
        if (type !== "syncDirectory" || path !== folder || !isExhausted) return;
        isExhausted = false;
        throw new SystemError("EMFILE", path);
      };
      const error = await assertRejects(() => attempt(store), RaftError);
      assertEquals(error.code, "snapshotFailed");
      assert(!isExhausted);
      await storeSnapshot(store, 1, richMeta(9), [makeData(9, 1000)]);
      store.prune(1);
      const kept = disk.paths().filter((path) => path.endsWith(".snap"));
      assertEquals(kept.length, 1, `${kept}`);
      const after = disk.crash({ keepBytes: () => 0, keepNames: () => 0 });
      const { store: again } = await openOn(after);
      assertEquals(storedIndexes(again, 1)[0], 9, folder);
    }
  });

  it("syncs each new directory, even if creating its subdirectory fails (H51)", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    disk.onOperation = ({ type, path }) => {
      if (
        type === "makeDirectory" && path === join(DIRECTORY, "snapshots", "1")
      ) {
        throw new SystemError("ENOSPC", path);
      }
    };
    const error = await assertRejects(() => attempt(store), RaftError);
    assertEquals(error.code, "snapshotFailed");
    disk.onOperation = () => {};
    await storeSnapshot(store, 1, richMeta(9), [makeData(9, 1000)]);
    const after = disk.crash({ keepBytes: () => 0, keepNames: () => 0 });
    assertEquals(storedIndexes((await openOn(after)).store, 1), [9]);
  });

  it("reports an error if it cannot make its new directory durable (H51)", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    disk.onOperation = ({ type, path }) => {
      if (type === "syncDirectory" && path === DIRECTORY) {
        throw new SystemError("EIO", path);
      }
    };
    const error = await assertRejects(
      () => store.writer(1, richMeta(3)),
      RaftError,
    );
    assertEquals(error.code, "storageFailed");
  });

  it("handles partial writes", async () => {
    const { disk, store } = await started();
    disk.maxWriteBytes = 100_000;
    await attempt(store);
    const { store: again } = await openOn(disk);
    assertEquals(
      await readContents(again, wholeAt(again, 1, 8)),
      makeData(8, BYTES),
    );
  });
});

describe("SnapshotStore.close", () => {
  it("keeps only resumable temporary files", async () => {
    const disk = new FakeFileSystem();
    const store = storeOn(disk);
    const resumable = await store.writer(1, richMeta(8), { token: "t" });
    await resumable.write(makeData(8, 1000));
    const other = await store.writer(2, richMeta(8));
    await other.write(makeData(8, 1000));
    await store.close();
    await store.close();
    assertEquals(disk.openCount, 0);
    assertEquals(disk.paths().length, 1);
    await assertRejects(() => other.write(new Uint8Array(1)), RangeError);
    const late = await assertRejects(
      () => store.writer(3, richMeta(8)),
      RaftError,
    );
    assertEquals(late.code, "stopped");
    const again = storeOn(disk);
    const writer = await again.writer(1, richMeta(8), { token: "t" });
    assertEquals(writer.offset, 1000);
    await writer.abort();
  });
});
