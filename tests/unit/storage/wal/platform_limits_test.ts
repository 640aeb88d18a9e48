import fs from "node:fs";
import process from "node:process";
import { describe, it, mock } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import {
  append,
  command,
  commands,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  type FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import {
  DEPLOYMENT,
  inspect,
  segmentFile,
} from "../../../support/storage/wal/bench.ts";
import {
  ENTRY_BYTES,
  fill,
  newLog,
  takeSnapshot,
  waitForIdle,
} from "../../../support/storage/wal/steps.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

describe("WalStorage on Windows", () => {
  it("opens a log, although directories cannot be flushed", async () => {
    const directory = temporaryDirectory();
    const { platform } = process;
    Object.defineProperty(process, "platform", { value: "win32" });
    const fsync = mock.method(
      fs,
      "fsync",
      (_: number, done: (error: Error) => void) =>
        done(new SystemError("EPERM", "fsync")),
    );
    try {
      const storage = new WalStorage({ directory, segmentBytes: 4096 });
      await storage.open({ deployment: DEPLOYMENT });
      await storage.write([createGroup(1)]);
      await storage.close();
    } finally {
      fsync.mock.restore();
      Object.defineProperty(process, "platform", { value: platform });
    }
  });
});

describe("WalStorage in a process with too many open files", () => {
  /** Makes `disk` fail when it opens a file or syncs a directory. */
  function exhaust(
    disk: FakeFileSystem,
    isExhausted: (path: string) => boolean,
  ): void {
    disk.onOperation = ({ type, path }) => {
      const isOpening = type === "open" || type === "syncDirectory";
      if (isOpening && isExhausted(path)) throw new SystemError("EMFILE", path);
    };
  }

  it("accepts writes until it needs a new file, and loses nothing", async () => {
    const { disk, storage } = await newLog();
    exhaust(disk, (path) => path.endsWith(".wal.tmp"));
    // The segment is more than half full, but the next one cannot be created.
    await fill(storage, 1, 1, 3);
    await waitForIdle();
    exhaust(disk, (path) => path.endsWith(".idx.tmp"));
    await fill(storage, 1, 4, 12);
    await waitForIdle();
    assert(!disk.paths().some((path) => path.includes(".idx")));
    exhaust(disk, () => false);
    await fill(storage, 1, 13, 16);
    await waitForIdle();
    assert(disk.paths().some((path) => path.endsWith(".idx")));
    await storage.close();
    const { opened } = await inspect(disk);
    assertEquals(opened.groups[0]?.tail, commands(1, 1, 16, ENTRY_BYTES));
  });

  it("deletes obsolete segments when it can open files again", async () => {
    const { disk, storage } = await newLog({ entries: 12 });
    await takeSnapshot(storage, 1, metaAt(12, 1));
    let isExhausted = true;
    exhaust(disk, () => isExhausted);
    await storage.compact(1, 12);
    await waitForIdle();
    assert(
      disk.paths().includes(segmentFile(2)),
      "only one segment may be deleted",
    );
    isExhausted = false;
    await fill(storage, 1, 13, 20);
    await waitForIdle();
    assert(!disk.paths().includes(segmentFile(2)));
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.lastIndex, 20);
    await storage.close();
  });
});

describe("WalStorage with temporarily unreadable entries", () => {
  it("relocates the entries when they are readable again", async () => {
    const { disk, storage } = await newLog({ groups: 2 });
    await fill(storage, 2, 1, 1);
    disk.onOperation = ({ type, path }) => {
      if (type === "read") throw new SystemError("EIO", path);
    };
    const again = async (rounds: number) => {
      for (let round = 0; round < rounds; round++) {
        await storage.write([append(1, [command(1, 1, 200)])]);
        await waitForIdle();
      }
    };
    await again(20);
    assert(disk.paths().includes(segmentFile(1)));
    disk.onOperation = () => {};
    await again(20);
    assert(!disk.paths().includes(segmentFile(1)));
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[1]?.tail, commands(1, 1, 1, ENTRY_BYTES));
    await storage.close();
  });
});
