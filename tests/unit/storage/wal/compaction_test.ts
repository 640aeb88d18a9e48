/** Tests which segments the log deletes and which it keeps (H51, H54). */
import { describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { StorageDamage } from "../../../../src/contracts/storage.ts";
import { RECORD } from "../../../../storage/wal/format.ts";
import {
  append,
  command,
  commands,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  type FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import {
  assertCorrupt,
  inspect,
  recordTypes,
  SEGMENT_BYTES,
  segmentFile,
} from "../../../support/storage/wal/fixtures.ts";
import {
  dropThrough,
  ENTRY_BYTES,
  fill,
  newLog,
  openOn,
  takeSnapshot,
  waitForIdle,
} from "../../../support/storage/wal/steps.ts";

function segments(disk: FakeFileSystem): number[] {
  return disk.paths().filter((path) => path.endsWith(".wal"))
    .map((path) => Number(path.slice(-20, -4)));
}

/** Total size of all segments. */
function logBytes(disk: FakeFileSystem): number {
  return segments(disk).reduce(
    (sum, segment) => sum + disk.get(segmentFile(segment)).length,
    0,
  );
}

async function failure(action: () => Promise<unknown>): Promise<RaftError> {
  return await assertRejects(action, RaftError);
}

describe("WalStorage with obsolete segments", () => {
  it("deletes segments that no group needs and continues to work", async () => {
    const { disk, storage } = await newLog({ groups: 2, entries: 40 });
    await fill(storage, 2, 1, 4);
    const before = segments(disk);
    assert(before.length > 9 && before[0] === 1, `${before}`);
    await dropThrough(storage, 1, 38);
    await waitForIdle();
    const after = segments(disk);
    assert(after.length <= 4, `${after} are left of ${before}`);
    await fill(storage, 1, 41, 42);
    const { opened } = await inspect(disk.kill());
    const [one, two] = opened.groups;
    assertEquals(one?.firstIndex, 39);
    assertEquals(one?.tail, commands(1, 39, 42, ENTRY_BYTES));
    assertEquals(two?.tail, commands(1, 1, 4, ENTRY_BYTES));
    await storage.close();
    assertEquals(disk.openCount, 0);
  });

  it("deletes segments after a group was destroyed or a snapshot has replaced its log", async () => {
    const { disk, storage } = await newLog({ groups: 2, entries: 12 });
    await fill(storage, 2, 1, 12);
    await storage.destroyGroup(1);
    const snapshot = metaAt(50, 3);
    await takeSnapshot(storage, 2, snapshot);
    await storage.write([{ group: 2, snapshot, entries: [] }]);
    await waitForIdle();
    assert(segments(disk).length <= 2, `${segments(disk)}`);
    await storage.close();
  });

  it("keeps segments until the record that makes them obsolete is durable", async () => {
    const { disk, storage } = await newLog({ entries: 12 });
    await takeSnapshot(storage, 1, metaAt(12, 1));
    const before = segments(disk);
    const waiting = new Map<string, () => void>();
    disk.onOperation = ({ type, path }) => {
      const isHeld = type === "read" || type === "sync" && path.includes("wal");
      if (!isHeld) return;
      return new Promise<void>((pass) => void waiting.set(type, pass));
    };
    const range = { group: 1, from: 1, through: 1, maxBytes: 1 };
    const read = storage.read(range);
    await waitForIdle();
    const compacted = storage.compact(1, 12);
    await waitForIdle();
    // The oldest segment must outlive the read, because the sync is still
    // pending.
    waiting.get("read")?.();
    await read;
    await waitForIdle();
    assertEquals(segments(disk), before);
    disk.onOperation = () => {};
    waiting.get("sync")?.();
    await compacted;
    await waitForIdle();
    assert(segments(disk).length < before.length);
    await storage.close();
  });

  it("deletes segments in order, so that a crash leaves no gap", async () => {
    const { disk, storage } = await newLog({ entries: 12 });
    await takeSnapshot(storage, 1, metaAt(12, 1));
    const seen: string[] = [];
    disk.onOperation = ({ type, path }) => {
      const isRemoval = type === "unlink" && path.endsWith(".wal");
      if (isRemoval) seen.push(path);
      else if (type === "syncDirectory") seen.push(type);
    };
    await storage.compact(1, 12);
    await waitForIdle();
    const removed = seen.filter((step) => step.endsWith(".wal"));
    assertEquals(removed, removed.toSorted());
    assert(removed.length >= 3);
    for (const path of removed) {
      assertEquals(seen[seen.indexOf(path) + 1], "syncDirectory");
    }
    await storage.close();
  });

  it("keeps a segment while a read of it is in progress", async () => {
    const { disk, storage } = await newLog({ entries: 12 });
    let release = () => {};
    disk.onOperation = ({ type }) =>
      type === "read"
        ? new Promise<void>((resolve) => release = resolve)
        : undefined;
    const range = { group: 1, from: 1, through: 2, maxBytes: 1e6 };
    const read = storage.read(range);
    await waitForIdle();
    disk.onOperation = () => {};
    await dropThrough(storage, 1, 12);
    await waitForIdle();
    assertEquals(segments(disk)[0], 1);
    release();
    assertEquals(await read, commands(1, 1, 2, ENTRY_BYTES));
    await waitForIdle();
    assert(
      (segments(disk)[0] ?? 0) > 1,
      "the segment was not deleted after the read",
    );
    await storage.close();
  });

  it("finishes deleting segments after a crash", async () => {
    const { disk, storage } = await newLog({ entries: 12 });
    disk.onOperation = ({ type, path }) => {
      const isRemoval = type === "unlink" && path.endsWith(".wal");
      if (isRemoval) throw new SystemError("EACCES", "unlink");
    };
    await dropThrough(storage, 1, 12);
    await waitForIdle();
    assertEquals(segments(disk)[0], 1);
    const killed = disk.kill();
    const again = await openOn(killed);
    await waitForIdle();
    assert((segments(killed)[0] ?? 0) > 1);
    // The first storage can no longer delete segments, but accepts writes.
    await storage.write([append(1, [command(1, 13)])]);
    await storage.close();
    await again.close();
  });

  it("keeps the newest obsolete segments if retainSegments is set", async () => {
    const { disk, storage } = await newLog({
      tuning: { retainSegments: 3 },
      entries: 40,
    });
    const newest = segments(disk).at(-1) ?? 0;
    await dropThrough(storage, 1, 40);
    await waitForIdle();
    const [oldest = 0] = segments(disk);
    assert(oldest > 1);
    const active =
      segments(disk).findLast((segment) =>
        disk.get(segmentFile(segment)).some((byte, i) => i > 100 && byte !== 0)
      ) ?? newest;
    assertEquals(active - oldest, 3);
    await storage.close();
  });
});

describe("WalStorage with a group that pins old segments", () => {
  it("relocates the entries of that group, so that the log stays small", async () => {
    const { disk, storage } = await newLog({ groups: 2, entries: 5 });
    let largest = 0;
    for (let i = 1; i <= 400; i++) {
      await fill(storage, 2, i, i);
      if (i % 10 !== 0) continue;
      await dropThrough(storage, 2, i);
      await waitForIdle();
      largest = Math.max(largest, logBytes(disk));
    }
    // At most 15 entries are live at a time. The limit is four times their size
    // plus six segments: the active one, a spare one, and four for checkpoints.
    const live = 15 * (ENTRY_BYTES + 60);
    const limit = 4 * live + 2 * SEGMENT_BYTES + 4 * SEGMENT_BYTES;
    assert(largest < limit, `${largest} bytes, expected less than ${limit}`);
    const wanted = commands(1, 1, 5, ENTRY_BYTES);
    const range = { group: 1, from: 1, through: 5, maxBytes: 1e6 };
    assertEquals(await storage.read(range), wanted);
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.tail, wanted);
    await storage.close();
  });

  it("copies at most one byte for every three bytes written", async () => {
    const { disk, storage } = await newLog({
      segmentBytes: 4096,
      groups: 2,
      entries: 60,
    });
    let moved = 0;
    let written = 0;
    let isCounting = false;
    disk.onOperation = ({ type, path, bytes = 0 }) => {
      // The fake disk reports most segments under the names of their temporary
      // files, which end with ".wal.tmp".
      const isFrame = type === "write" && path.includes(".wal");
      if (isFrame && isCounting) moved += bytes;
    };
    for (let i = 1; i <= 600; i++) {
      await fill(storage, 2, i, i);
      written += ENTRY_BYTES;
      if (i % 20 === 0) await dropThrough(storage, 2, i);
      isCounting = true;
      await waitForIdle();
      isCounting = false;
    }
    const kinds = recordTypes(disk);
    assert(kinds.includes(RECORD.relocate), "no entry was moved");
    // Allow 4096 + 600 more bytes for each segment: `moved` also counts its
    // initial content, its checkpoint and its sealing frame.
    const laidOut = segments(disk).at(-1) ?? 0;
    const most = written / 3 + laidOut * (4096 + 600);
    assert(moved < most, `${moved} bytes moved for ${written} written`);
    await storage.close();
  });

  it("relocates fast enough to keep up with large batches of other groups", async () => {
    const MiB = 1 << 20;
    const options = { groups: 2, segmentBytes: 4 * MiB };
    const { disk, storage } = await newLog(options);
    for (let index = 1; index <= 12; index++) {
      await storage.write([append(1, [command(1, index, MiB / 4)])]);
    }
    disk.onOperation = ({ type }) =>
      type === "sync" ? new Promise((done) => setImmediate(done)) : undefined;
    let largest = 0;
    let previous = Promise.resolve();
    for (let term = 1; term <= 70; term++) {
      // Each entry replaces the previous one, and writes overlap to keep the
      // log busy.
      const written = storage.write([append(2, [command(term, 1, MiB)])]);
      await previous;
      previous = written;
      largest = Math.max(largest, logBytes(disk));
    }
    await previous;
    // 4 MiB are live.
    assert(largest < 60 * MiB, `${largest} bytes`);
    await storage.close();
  });

  /** Damages the last entry of the log, then fills the log with group 2. */
  async function fillDamaged(
    { disk, storage }: Awaited<ReturnType<typeof newLog>>,
  ): Promise<void> {
    const first = disk.get(segmentFile(1));
    const at = first.findLastIndex((byte) => byte !== 0);
    first[at - 100] = (first[at - 100] ?? 0) ^ 1;
    for (let i = 1; i <= 100; i++) await fill(storage, 2, i, i);
    await dropThrough(storage, 2, 100);
    await waitForIdle();
  }

  it("keeps a segment with unreadable entries, and reports it at each rotation", async () => {
    const log = await newLog({ groups: 2, entries: 2 });
    const { disk, storage } = log;
    const reports: StorageDamage[] = [];
    storage.observe({
      failed: (error) => {
        throw error;
      },
      damaged: (damage) => void reports.push(damage),
    });
    await fillDamaged(log);
    assertEquals(segments(disk)[0], 1);
    const count = reports.length;
    // Triggers a compaction without adding a segment.
    await storage.compact(2, 100);
    await waitForIdle();
    assertEquals(reports.length, count);
    await fill(storage, 2, 101, 120);
    await waitForIdle();
    assert(reports.length > count, "the damage was not reported again");
    const files = new Set(reports.map(({ file }) => file));
    assertEquals([...files], [segmentFile(1)]);
    const range = { group: 1, from: 1, through: 1, maxBytes: 1 };
    assertEquals(await storage.read(range), commands(1, 1, 1, ENTRY_BYTES));
    await storage.close();
  });

  it("reports each group with unreadable entries, and deletes the segment after their next snapshots", async () => {
    const log = await newLog({ groups: 3, entries: 1 });
    const { disk, storage } = log;
    await fill(storage, 3, 1, 1);
    const groups: number[] = [];
    storage.observe({
      failed: (error) => {
        throw error;
      },
      damaged: ({ group }) => void groups.push(group),
    });
    // The last entry belongs to group 3, and the one before it to group 1.
    const first = disk.get(segmentFile(1));
    const end = first.findLastIndex((byte) => byte !== 0);
    const at = end - 100 - ENTRY_BYTES;
    first[at] = (first[at] ?? 0) ^ 1;
    await fillDamaged(log);
    assertEquals(groups.slice(0, 2), [1, 3]);
    assertEquals(segments(disk)[0], 1);
    for (const group of [1, 3]) {
      await takeSnapshot(storage, group, metaAt(1, 1));
    }
    await fill(storage, 2, 101, 120);
    await waitForIdle();
    assert((segments(disk)[0] ?? 0) > 1, "the segment was not deleted");
    await storage.close();
  });

  it("relocates the intact entries of a damaged segment in a few large steps", async () => {
    const options = { groups: 2, segmentBytes: 32_768, entries: 100 };
    const { disk, storage } = await newLog(options);
    const first = disk.get(segmentFile(1));
    first[2_000] = (first[2_000] ?? 0) ^ 1;
    for (let i = 1; i <= 500; i++) await fill(storage, 2, i, i);
    await dropThrough(storage, 2, 500);
    let flushes = 0;
    disk.onOperation = ({ type, path }) => {
      if (type === "sync" && path.includes(".wal")) flushes++;
    };
    await waitForIdle();
    const kinds = recordTypes(disk).filter((kind) => kind === RECORD.relocate);
    assertEquals(kinds.length, 99);
    assert(flushes < 20, `${flushes} flushes`);
    await storage.close();
  });

  it("drops unreadable entries covered by a snapshot, so that the log stays small", async () => {
    const log = await newLog({ groups: 2, entries: 2 });
    const { disk, storage } = log;
    await takeSnapshot(storage, 1, metaAt(2, 1));
    await fillDamaged(log);
    assert((segments(disk)[0] ?? 0) > 1, "the segment was not deleted");
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.firstIndex, 3);
    await storage.close();
  });
});

describe("WalStorage whose oldest segments were deleted", () => {
  async function compacted(): Promise<FakeFileSystem> {
    const { disk, storage } = await newLog({ groups: 2, entries: 30 });
    await dropThrough(storage, 1, 20);
    await waitForIdle();
    await storage.close();
    assert((segments(disk)[0] ?? 0) > 1);
    return disk;
  }

  it("reports the name of a missing segment that contained entries (H49)", async () => {
    const disk = await compacted();
    const [oldest = 0] = segments(disk);
    disk.remove(segmentFile(oldest));
    const error = await failure(() => inspect(disk));
    assertEquals(error.code, "corrupt");
    assertEquals(error.file, segmentFile(oldest));
  });

  it("reports any damage in the first checkpoint (H48)", async () => {
    const disk = await compacted();
    const [oldest = 0] = segments(disk);
    const path = segmentFile(oldest);
    const content = disk.get(path);
    // Index files would be used instead of the checkpoint.
    for (const one of disk.paths()) if (one.endsWith(".idx")) disk.remove(one);
    const start = content.indexOf(0xb5);
    const view = new DataView(content.buffer, content.byteOffset);
    const end = start + 32 + view.getUint32(start + 4, true);
    for (let at = start; at < end; at += 3) {
      content[at] = (content[at] ?? 0) ^ 8;
      await assertCorrupt(disk.kill(), { file: path }, `byte ${at}`);
      content[at] = (content[at] ?? 0) ^ 8;
    }
  });
});
