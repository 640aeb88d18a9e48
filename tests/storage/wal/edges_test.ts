/** Tests rare combinations in the log, such as a crash during a rotation. */
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it, mock } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import { RECORD } from "../../../storage/wal/format.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import {
  append,
  command,
  commands,
  createGroup,
  metaAt,
} from "../../../src/testing/suites/storage_samples.ts";
import { FakeFileSystem, SystemError } from "./fake_file_system.ts";
import {
  DEPLOYMENT,
  DIRECTORY,
  HEADER_BYTES,
  inspect,
  recordTypes,
  segmentFile,
  walOn,
} from "./bench.ts";
import {
  breathe,
  dropThrough,
  ENTRY_BYTES,
  fill,
  newLog,
  openOn,
  takeSnapshot,
} from "./steps.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const SNAPSHOTS = join(DIRECTORY, "snapshots");

describe("WalStorage after a crash between two segments", () => {
  it("deletes obsolete segments, even after it was opened and closed again", async () => {
    const before = new FakeFileSystem();
    const killed: FakeFileSystem[] = [];
    before.onOperation = ({ type, path }) => {
      const isFirst = type === "write" && path.startsWith(segmentFile(3)) &&
        before.paths().includes(segmentFile(3));
      if (isFirst && killed.length === 0) killed.push(before.kill());
    };
    const first = await openOn(before);
    await first.write([createGroup(1)]);
    await fill(first, 1, 1, 12);
    await first.close();

    const [disk] = killed;
    assert(disk !== undefined);
    // The disk has full segments and an empty one after them.
    const { opened } = await inspect(disk);
    const last = opened.groups[0]?.lastIndex ?? 0;
    const storage = await openOn(disk);
    await fill(storage, 1, last + 1, last + 30);
    await dropThrough(storage, 1, last + 30);
    await breathe();
    const left = disk.paths().filter((path) => path.endsWith(".wal"));
    assert(!left.includes(segmentFile(2)), `${left}`);
    assert(left.length <= 2, `${left}`);
    await fill(storage, 1, last + 31, last + 32);
    await storage.close();
    const after = await inspect(disk);
    assertEquals(
      after.opened.groups[0]?.tail,
      commands(1, last + 31, last + 32, ENTRY_BYTES),
    );
    assertEquals(disk.openCount, 0);
  });
});

describe("A configuration that changed between two checkpoints", () => {
  it("is found after the earlier checkpoint has been deleted (H69)", async () => {
    const { disk, storage } = await newLog({ entries: 20 });
    const { conf } = metaAt(20, 1);
    const applied = { index: 20, conf: { ...conf, version: 7 } };
    await storage.write([{ group: 1, entries: [], conf: applied }]);
    await fill(storage, 1, 21, 60);
    await dropThrough(storage, 1, 60);
    await breathe();
    assert(!disk.paths().includes(segmentFile(2)));
    await storage.close();
    const { opened } = await inspect(disk);
    assertEquals(opened.groups[0]?.conf, applied);
  });
});

describe("an entry that replaces an entry of a higher term", () => {
  it("removes the higher term from the log (H53)", async () => {
    const { disk, storage } = await newLog();
    await storage.write([append(1, [command(1, 1), command(3, 2)])]);
    await storage.write([append(1, [command(2, 2)])]);
    await storage.close();
    const { opened } = await inspect(disk);
    assertEquals(opened.groups[0]?.termRuns, [
      { term: 1, firstIndex: 1 },
      { term: 2, firstIndex: 2 },
    ]);
  });
});

describe("WalStorage.close during the removal of a group", () => {
  it("waits until the files of the group are removed", async () => {
    const { disk, storage } = await newLog({ groups: 2, entries: 4 });
    await takeSnapshot(storage, 1, metaAt(4, 1));
    let pass: () => void = () => {};
    disk.onOperation = ({ type, path }) => {
      const isHeld = type === "syncDirectory" && path === SNAPSHOTS;
      if (isHeld) return new Promise<void>((resolve) => pass = resolve);
    };
    const seen: string[] = [];
    const destroyed = storage.destroyGroup(1).then(() => seen.push("gone"));
    const closed = storage.close().then(() => seen.push("closed"));
    await breathe();
    assertEquals(seen, []);
    pass();
    await Promise.all([destroyed, closed]);
    assertEquals(seen, ["gone", "closed"]);
    assertEquals(disk.paths().filter((path) => path.includes("snap")), []);
  });

  it("resolves even if the files cannot be removed", async () => {
    const { disk, storage } = await newLog({ entries: 4 });
    await takeSnapshot(storage, 1, metaAt(4, 1));
    disk.onOperation = ({ type, path }) => {
      if (type !== "syncDirectory" || path !== SNAPSHOTS) return;
      throw new SystemError("EIO", path);
    };
    const destroyed = storage.destroyGroup(1);
    await Promise.all([assertRejects(() => destroyed), storage.close()]);
    assertEquals(disk.openCount, 0);
  });
});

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

describe("WalStorage with many groups", () => {
  it("opens with few reads, even if the entries of many groups were relocated", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk, { segmentBytes: 64 << 10 });
    const groups = Array.from({ length: 100 }, (_, i) => i + 1);
    await storage.write(groups.map((group) => createGroup(group)));
    for (let index = 1; index <= 10; index++) {
      const entry = command(1, index, 20);
      await storage.write(groups.map((group) => append(group, [entry])));
    }
    // Large writes for another group make the log relocate the entries of the
    // first groups.
    await storage.write([createGroup(101)]);
    for (let round = 0; round < 40; round++) {
      await storage.write([append(101, [command(1, 1, 20_000)])]);
      await breathe();
    }
    await storage.close();
    assert(recordTypes(disk).includes(RECORD.relocate));

    let reads = 0;
    disk.onOperation = ({ type }) => void (type === "read" && reads++);
    const again = walOn(disk);
    const opened = await again.open({ deployment: DEPLOYMENT });
    await again.close();
    assertEquals(opened.groups.length, 101);
    for (const { group, tail } of opened.groups) {
      if (group <= 100) assertEquals(tail, commands(1, 1, 10, 20));
    }
    assert(reads < 100, `${reads} reads`);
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

  it("continues until it needs a new file, and loses nothing", async () => {
    const { disk, storage } = await newLog();
    exhaust(disk, (path) => path.endsWith(".wal.tmp"));
    // The segment is more than half full, but the next one cannot be created.
    await fill(storage, 1, 1, 3);
    await breathe();
    exhaust(disk, (path) => path.endsWith(".idx.tmp"));
    await fill(storage, 1, 4, 12);
    await breathe();
    assert(!disk.paths().some((path) => path.includes(".idx")));
    exhaust(disk, () => false);
    await fill(storage, 1, 13, 16);
    await breathe();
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
    await breathe();
    assert(
      disk.paths().includes(segmentFile(2)),
      "only one segment may be deleted",
    );
    isExhausted = false;
    await fill(storage, 1, 13, 20);
    await breathe();
    assert(!disk.paths().includes(segmentFile(2)));
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.lastIndex, 20);
    await storage.close();
  });
});

describe("WalStorage.compact", () => {
  it("removes files in the background, so that writes do not wait", async () => {
    const { disk, storage } = await newLog({ entries: 12 });
    await takeSnapshot(storage, 1, metaAt(12, 1));
    const later: string[] = [];
    const unlinkLater = disk.unlinkLater.bind(disk);
    disk.unlinkLater = async (path) => {
      later.push(path);
      await breathe();
      await unlinkLater(path);
    };
    await storage.compact(1, 12);
    await fill(storage, 1, 13, 14);
    assert(later.includes(segmentFile(1)), `${later}`);
    assert(disk.paths().includes(segmentFile(1)));
    await storage.close();
    assert(!disk.paths().includes(segmentFile(1)));
    const { opened } = await inspect(disk);
    assertEquals(opened.groups[0]?.lastIndex, 14);
  });
});

describe("WalStorage with temporarily unreadable entries", () => {
  it("moves the entries when they are readable again", async () => {
    const { disk, storage } = await newLog({ groups: 2 });
    await fill(storage, 2, 1, 1);
    disk.onOperation = ({ type, path }) => {
      if (type === "read") throw new SystemError("EIO", path);
    };
    const again = async (rounds: number) => {
      for (let round = 0; round < rounds; round++) {
        await storage.write([append(1, [command(1, 1, 200)])]);
        await breathe();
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

describe("An empty log of another deployment", () => {
  const claim = async (disk: FakeFileSystem, deployment: string) => {
    const storage = walOn(disk);
    try {
      return await storage.open({ deployment });
    } finally {
      await storage.close();
    }
  };

  it("can be taken over by any deployment, also after a crash during a takeover", async () => {
    let stepCount = 0;
    for (let isCut = true; isCut; stepCount++) {
      const disk = new FakeFileSystem();
      await claim(disk, "former");
      let left = stepCount;
      isCut = false;
      disk.onOperation = () => {
        if (left-- > 0) return;
        isCut = true;
        throw new SystemError("EIO", "The power failed");
      };
      await claim(disk, DEPLOYMENT).catch(() => {});
      for (const keep of [0, 0.5, 1]) {
        for (const deployment of ["former", DEPLOYMENT, "a third"]) {
          const after = disk.crash({
            keepBytes: (count) => Math.floor(keep * count),
            keepNames: (count) => Math.floor(keep * count),
          });
          assertEquals((await claim(after, deployment)).groups, []);
        }
      }
    }
    assert(stepCount > 10, `${stepCount} steps`);
  });

  it("is not confused with a log that has lost its frames", async () => {
    const { disk, storage } = await newLog();
    await storage.close();
    disk.get(segmentFile(1)).fill(0, HEADER_BYTES);
    const before = disk.fingerprint();
    const error = await assertRejects(() => claim(disk, "other"), RaftError);
    assertEquals(error.code, "identityMismatch");
    assertEquals(disk.fingerprint(), before);
  });
});
