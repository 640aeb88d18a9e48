/**
 * Tests which stored snapshots the log uses and which it rejects (H54, H63).
 */
import { sep } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, RaftError } from "../../../../../src/contracts/errors.ts";
import {
  append,
  command,
  commands,
  createGroup,
  metaAt,
} from "../../../../../src/testing/suites/storage_samples.ts";
import {
  type FakeFileSystem,
  SystemError,
} from "../../../../support/storage/wal/fake_file_system.ts";
import {
  assertCorrupt,
  DEPLOYMENT,
  inspect,
  segmentFile,
  walOn,
} from "../../../../support/storage/wal/fixtures.ts";
import {
  dropThrough,
  fill,
  newLog,
  openOn,
  takeSnapshot,
  waitForIdle,
} from "../../../../support/storage/wal/steps.ts";

function snapshots(disk: FakeFileSystem): string[] {
  return disk.paths().filter((path) => path.endsWith(".snap"))
    .map((path) => path.split(sep).slice(-2).join("/"));
}

async function failure(action: () => Promise<unknown>): Promise<RaftError> {
  return await assertRejects(action, RaftError);
}

describe("WalStorage with snapshots", () => {
  it("removes the oldest snapshots if there are more than retainSnapshots", async () => {
    const { disk, storage } = await newLog({
      tuning: { retainSnapshots: 3 },
      entries: 20,
    });
    for (const index of [2, 5, 9, 14, 20]) {
      await takeSnapshot(storage, 1, metaAt(index, 1));
    }
    await waitForIdle();
    assertEquals(
      snapshots(disk),
      [9, 14, 20].map((index) => `1/${String(index).padStart(16, "0")}-1.snap`),
    );
    await storage.close();
  });

  it("removes the older snapshot for a new one, unless the group can start from it", async () => {
    for (const [through, count] of [[5, 2], [6, 1]] as const) {
      const { disk, storage } = await newLog({ entries: 20 });
      await takeSnapshot(storage, 1, metaAt(5, 1));
      await takeSnapshot(storage, 1, metaAt(12, 1));
      await storage.compact(1, through);
      await waitForIdle();
      assertEquals(snapshots(disk).length, 2);
      await storage.snapshotWriter(1, metaAt(20, 1));
      await waitForIdle();
      assertEquals(snapshots(disk).length, count);
      const { opened } = await inspect(disk.kill());
      assertEquals(opened.groups[0]?.snapshot, metaAt(12, 1));
      await storage.close();
    }
  });

  it("removes an old snapshot only after the log is durable up to the new snapshot (H54)", async () => {
    const { disk, storage } = await newLog({
      tuning: { retainSnapshots: 1 },
      entries: 3,
    });
    await takeSnapshot(storage, 1, metaAt(2, 1));
    await storage.compact(1, 2);
    await storage.write([append(1, [command(1, 4)])], { sync: false });
    await takeSnapshot(storage, 1, metaAt(4, 1));
    await waitForIdle();
    assertEquals(snapshots(disk), ["1/0000000000000004-1.snap"]);
    const after = disk.crash({ keepBytes: () => 0, keepNames: (all) => all });
    const { opened } = await inspect(after);
    assertEquals(opened.groups[0]?.snapshot, metaAt(4, 1));
    assertEquals(opened.groups[0]?.firstIndex, 3);
    await storage.close();
  });

  it("falls back from a damaged snapshot to an older one if the log bridges the gap (H54)", async () => {
    const { disk, storage } = await newLog({ entries: 20 });
    await takeSnapshot(storage, 1, metaAt(5, 1));
    await storage.compact(1, 4);
    await takeSnapshot(storage, 1, metaAt(12, 1));
    await storage.close();
    const path = disk.paths().find((one) => one.includes("12-1.snap")) ?? "";
    disk.get(path).fill(7, 150, 160);
    const again = walOn(disk);
    const { groups, repairs } = await again.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.snapshot, metaAt(5, 1));
    assertEquals(groups[0]?.firstIndex, 5);
    assertEquals(repairs.map(({ type, file }) => [type, file]), [
      ["damagedSnapshot", path],
    ]);
    assert(disk.paths().includes(`${path}.damaged`));
    await again.close();
    const { opened } = await inspect(disk);
    assertEquals(opened.repairs, []);
  });

  it("uses an older snapshot if the disk cannot read the newest one", async () => {
    const { disk, storage } = await newLog({ entries: 20 });
    await takeSnapshot(storage, 1, metaAt(5, 1));
    await takeSnapshot(storage, 1, metaAt(12, 1));
    await storage.close();
    const path = disk.paths().find((one) => one.includes("12-1.snap")) ?? "";
    disk.onOperation = (operation) => {
      if (operation.type !== "read" || operation.path !== path) return;
      throw new SystemError("EIO", path);
    };
    const { opened } = await inspect(disk);
    assertEquals(opened.groups[0]?.snapshot, metaAt(5, 1));
    assertEquals(opened.repairs, [
      { type: "damagedSnapshot", file: path, offset: 0 },
    ]);
  });

  it("reports a group as damaged if its newest snapshot is damaged and the log was compacted (H54)", async () => {
    const { disk, storage } = await newLog({ entries: 20 });
    await takeSnapshot(storage, 1, metaAt(5, 1));
    await dropThrough(storage, 1, 12);
    await storage.close();
    const path = disk.paths().find((one) => one.includes("12-1.snap")) ?? "";
    disk.get(path).fill(7, 150, 160);
    await assertCorrupt(disk, { file: path });
    await assertCorrupt(disk, { file: path }, "opened twice");
    disk.remove(path);
    const missing = await failure(() => inspect(disk));
    assertEquals(missing.code, "corrupt");
    assert(missing.message.includes("group 1"), missing.message);
  });

  it("removes no snapshot on open if an entry in a full segment is damaged", async () => {
    const { disk, storage } = await newLog({ entries: 20, segmentBytes: 1024 });
    // Opening would normally remove this uninstalled snapshot, but `repair` can
    // use it in place of the damaged log.
    await takeSnapshot(storage, 1, metaAt(30, 1));
    await storage.close();
    const path = segmentFile(2);
    disk.get(path).fill(7, 600, 610);
    const before = disk.fingerprint();
    await assertCorrupt(disk, { file: path });
    disk.forgetLocks();
    assert(disk.fingerprint() === before, "opening changed the disk");
  });

  it("removes unfinished snapshots on open if they cannot be resumed", async () => {
    const { disk, storage } = await newLog({ groups: 2 });
    for (const [group, token] of [[1, undefined], [2, "t"]] as const) {
      const writer = await storage.snapshotWriter(group, metaAt(5, 1), {
        token,
      });
      await writer.write(new Uint8Array(300_000));
    }
    const after = disk.kill();
    const temporaries = () => after.paths().filter((path) => /part/.test(path));
    assertEquals(temporaries().length, 2);
    const again = await openOn(after);
    await again.close();
    assertEquals(temporaries().length, 1);
    assert(temporaries()[0]?.includes(`${sep}2${sep}`));
    await storage.close();
  });

  it("does not use snapshots of a destroyed group for a new group with the same id", async () => {
    const { disk, storage } = await newLog({ entries: 3 });
    await takeSnapshot(storage, 1, metaAt(3, 1));
    // Stall the removal of the files, and try to recreate the group meanwhile.
    let release = () => {};
    disk.onOperation = ({ type, path }) =>
      type === "syncDirectory" && path.endsWith("snapshots")
        ? new Promise<void>((resolve) => release = resolve)
        : undefined;
    const destroyed = storage.destroyGroup(1);
    const create = () =>
      storage.write([createGroup(1, 2), append(1, commands(1, 1, 9))]);
    await assertRejects(create, RangeError);
    await waitForIdle();
    const { opened } = await inspect(disk.kill());
    assertEquals(
      opened.groups,
      [],
      "the new group exists together with the old files",
    );
    assertEquals(await storage.snapshotReader(1), undefined);
    disk.onOperation = () => {};
    release();
    await destroyed;
    await create();
    assertEquals(await storage.snapshotReader(1), undefined);
    await takeSnapshot(storage, 1, metaAt(2, 1));
    const { opened: later } = await inspect(disk.kill());
    assertEquals(later.groups[0]?.id, 2);
    assertEquals(later.groups[0]?.snapshot, metaAt(2, 1));
    await storage.close();
  });

  it("distinguishes snapshots with the same index by their terms", async () => {
    const { disk, storage } = await newLog({ entries: 3 });
    const term = async () => {
      const reader = await storage.snapshotReader(1);
      reader?.release?.();
      return reader?.meta.term;
    };
    // Neither snapshot is installed yet. The storage returns the later one.
    await takeSnapshot(storage, 1, metaAt(5, 7));
    await takeSnapshot(storage, 1, metaAt(5, 2));
    assertEquals(await term(), 2);
    // The third snapshot wins, because the log contains its last entry.
    await fill(storage, 1, 4, 6);
    await takeSnapshot(storage, 1, metaAt(5, 1));
    assertEquals(await term(), 1);
    await storage.write([{ group: 1, snapshot: metaAt(5, 1), entries: [] }]);
    assertEquals(snapshots(disk), ["1/0000000000000005-1.snap"]);
    await storage.close();
  });

  it("accepts a snapshot even if the group gets its initial configuration during the transfer", async () => {
    const { disk, storage } = await newLog();
    const meta = metaAt(7, 2);
    const writer = await storage.snapshotWriter(1, meta);
    await storage.write([createGroup(1)]);
    await writer.write(new Uint8Array(10));
    await writer.commit();
    await storage.write([{ group: 1, snapshot: meta, entries: [] }]);
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.snapshot, meta);
    await storage.close();
  });

  it("rejects writes that would replace entries in a snapshot", async () => {
    const { storage } = await newLog({ entries: 9 });
    await takeSnapshot(storage, 1, metaAt(6, 1));
    await assertRejects(
      () => storage.write([append(1, [command(2, 6)])]),
      RangeError,
      "entry 6 is already in the snapshot at index 6",
    );
    await storage.write([append(1, [command(2, 7)])]);
    await storage.close();
  });

  it("stores no snapshot after the log has failed (H44)", async () => {
    const { disk, storage } = await newLog();
    disk.onOperation = ({ type }) => {
      if (type === "sync") throw new SystemError("EIO", "sync");
    };
    await failure(() => fill(storage, 1, 1, 1));
    disk.onOperation = () => {};
    const error = await failure(() => takeSnapshot(storage, 1, metaAt(1, 1)));
    assert(isRaftError(error, "storageFailed"));
    await storage.close();
  });
});
