import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it, mock } from "node:test";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { seededRandom } from "../../../../src/util/random.ts";
import { nodeFileSystem } from "../../../../storage/node/file_system.ts";
import { WalStorage } from "../../../../storage/wal/wal.ts";
import {
  append,
  command,
  commands,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import { inspect, segmentFile } from "../../../support/storage/wal/fixtures.ts";
import {
  dropThrough,
  ENTRY_BYTES,
  fill,
  newLog,
  openOn,
  takeSnapshot,
  waitForIdle,
} from "../../../support/storage/wal/steps.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

describe("A file system that cannot flush directories", () => {
  it("is refused, with the reason and an alternative", async () => {
    const directory = join(temporaryDirectory(), "data");
    const storage = new WalStorage({ directory });
    const fsync = mock.method(
      fs,
      "fsync",
      (_: number, done: fs.NoParamCallback) =>
        done(Object.assign(new Error("Invalid argument"), { code: "EINVAL" })),
    );
    const error = await assertRejects(
      () => storage.open({ deployment: "tests" }),
      RaftError,
    ).finally(() => fsync.mock.restore());
    assertEquals(error.code, "storageFailed");
    assertMatch(error.message, /fsync.*EINVAL.*power failure.*local disk/);
  });
});

describe("WalStorage on Windows", () => {
  it("flushes a directory through a handle that can write", async () => {
    const { platform } = process;
    const file = join(temporaryDirectory(), "file");
    const handle = fs.openSync(file, "w");
    const open = mock.method(fs, "openSync", () => handle);
    Object.defineProperty(process, "platform", { value: "win32" });
    const flush = nodeFileSystem().syncDirectory("data");
    Object.defineProperty(process, "platform", { value: platform });
    const opened = open.mock.calls.map((call) => call.arguments);
    open.mock.restore();
    await flush;
    assertEquals(opened, [["data", "r+"]]);
  });

  it("rotates, compacts, purges and reopens while a scanner holds new files", async () => {
    await Promise.all([1, 2, 3, 4].map(async (seed) => {
      const random = seededRandom(seed);
      const disk = new FakeFileSystem();
      disk.scanNewFile = () => Math.floor(random() * 3);
      let storage = await openOn(disk);
      await storage.write([createGroup(1)]);
      for (let last = 6; last <= 24; last += 6) {
        await storage.write([createGroup(last)]);
        await fill(storage, last, 1, 1);
        await dropThrough(storage, last, 1);
        await fill(storage, 1, last - 5, last);
        await dropThrough(storage, 1, last - 1);
        await storage.destroyGroup(last);
        if (random() < 0.5) await storage.purge(1);
        if (random() < 0.5) continue;
        await storage.close();
        storage = await openOn(disk);
      }
      await storage.close();
      const { groups, remaining = [] } = (await inspect(disk.crash())).opened;
      assertEquals(groups.map((it) => [it.group, it.lastIndex]), [[1, 24]]);
      assertEquals(remaining, []);
    }));
  });

  it("removes an old snapshot that was held when it became obsolete", async () => {
    const { disk, storage } = await newLog({ entries: 6 });
    const isFirst = (path: string) => /0{15}1-1\.snap/.test(path);
    await dropThrough(storage, 1, 1);
    disk.onOperation = ({ type, path }) => {
      const isChange = type === "rename" || type === "unlink";
      if (isChange && isFirst(path)) throw new SystemError("EBUSY", path);
    };
    for (const index of [2, 3, 4]) await dropThrough(storage, 1, index);
    assert(disk.paths().some(isFirst));
    disk.onOperation = () => {};
    await dropThrough(storage, 1, 5);
    await storage.close();
    assert(!disk.paths().some(isFirst));
  });

  it("releases a lock whose file is held for a moment", async () => {
    const directory = temporaryDirectory();
    const lock = await nodeFileSystem().lock(directory);
    const remove = mock.method(fs, "rmSync", (path: string) => {
      remove.mock.restore();
      throw new SystemError("EBUSY", path);
    });
    await lock.release();
    assertEquals([remove.mock.callCount(), fs.readdirSync(directory)], [1, []]);
  });

  it("gives up on a file that stays held", async () => {
    const disk = new FakeFileSystem();
    disk.scanNewFile = () => Infinity;
    mock.timers.enable({ apis: ["setTimeout"] });
    let isOpening = true;
    const failure = assertRejects(() => openOn(disk), RaftError, "EBUSY")
      .finally(() => isOpening = false);
    let waitedS = 0;
    for (; isOpening && waitedS < 100; waitedS++) {
      await waitForIdle();
      mock.timers.tick(1_000);
    }
    mock.timers.reset();
    assert(waitedS >= 10 && waitedS < 100, `${waitedS} s`);
    await failure;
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
