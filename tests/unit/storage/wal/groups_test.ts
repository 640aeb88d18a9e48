import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RECORD } from "../../../../storage/wal/format.ts";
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
import {
  DEPLOYMENT,
  DIRECTORY,
  inspect,
  recordTypes,
  segmentFile,
  walOn,
} from "../../../support/storage/wal/fixtures.ts";
import {
  fill,
  newLog,
  openOn,
  takeSnapshot,
  waitForIdle,
} from "../../../support/storage/wal/steps.ts";

const SNAPSHOTS = join(DIRECTORY, "snapshots");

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
    await waitForIdle();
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
      await waitForIdle();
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

describe("WalStorage.compact", () => {
  it("removes files in the background, so that writes do not wait", async () => {
    const { disk, storage } = await newLog({ entries: 12 });
    await takeSnapshot(storage, 1, metaAt(12, 1));
    const later: string[] = [];
    const unlinkLater = disk.unlinkLater.bind(disk);
    disk.unlinkLater = async (path) => {
      later.push(path);
      await waitForIdle();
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
