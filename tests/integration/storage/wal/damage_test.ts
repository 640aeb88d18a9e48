/**
 * Tests truncated and damaged logs. A truncated log loses only complete batches
 * at its end (H47). Damage is reported (H48, H49).
 */
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { GroupWrite } from "../../../../src/contracts/storage.ts";
import {
  append,
  command,
  createGroup,
} from "../../../../src/testing/suites/storage_samples.ts";
import { STRIDE } from "../../../support/effort.ts";
import { FakeFileSystem } from "../../../support/storage/wal/fake_file_system.ts";
import {
  activeSegment,
  assertCorrupt,
  DEPLOYMENT,
  DIRECTORY,
  frameBounds,
  HEADER_BYTES,
  inspect,
  recordedBatches,
  type RecordedRun,
  recordRun,
  SEGMENT_BYTES,
  segmentFile,
  walOn,
} from "../../../support/storage/wal/fixtures.ts";
import { openOn } from "../../../support/storage/wal/steps.ts";

/** Returns a copy of the disk with other content in one file. */
function withFile(
  disk: FakeFileSystem,
  path: string,
  content: Uint8Array,
): FakeFileSystem {
  const other = disk.kill();
  other.put(path, content);
  return other;
}

/** Returns how many batches of a run are in the segments before `path`. */
async function batchesBefore(run: RecordedRun, path: string): Promise<number> {
  const disk = run.fileSystem.kill();
  for (const other of disk.paths()) {
    if (other > path && other.endsWith(".wal")) disk.remove(other);
  }
  const content = disk.get(path);
  disk.put(path, content.slice().fill(0, HEADER_BYTES));
  const { state } = await inspect(disk);
  return indexOfState(run, state);
}

function indexOfState(run: RecordedRun, state: unknown): number {
  const text = JSON.stringify(state);
  return run.states.findIndex((one) => JSON.stringify(one) === text);
}

describe("WalStorage with a truncated last segment", () => {
  it("recovers exactly the complete batches before the cut (H47)", async () => {
    const run = await recordRun(new FakeFileSystem(), recordedBatches());
    const path = activeSegment(run.fileSystem);
    assert(path > segmentFile(2), "the run used fewer than three segments");
    const content = run.fileSystem.get(path);
    const bounds = frameBounds(content);
    const before = await batchesBefore(run, path);
    assert(bounds.length > 1 && before > 0);
    const end = bounds.at(-1) ?? 0;
    for (let cut = HEADER_BYTES; cut <= end; cut += STRIDE) {
      const disk = withFile(run.fileSystem, path, content.slice().fill(0, cut));
      const { opened, state } = await inspect(disk);
      // Every bound ends a batch, except those of the header and the
      // checkpoint.
      const whole = bounds.filter((bound) => bound <= cut).length - 2;
      const wanted = run.states[before + Math.max(0, whole)];
      assertEquals(state, wanted, `cut at ${cut}`);
      const isClean = bounds.includes(cut) || content.at(cut - 1) === 0;
      if (bounds.includes(cut)) assertEquals(opened.repairs, []);
      if (!isClean) assertEquals(opened.repairs[0]?.file, path);
      // Reopening the repaired log must find nothing to repair.
      const again = await inspect(disk.kill());
      assertEquals(again.state, wanted, `cut at ${cut}, opened twice`);
      assertEquals(again.opened.repairs, []);
    }
    await run.storage.close();
  });

  it("reports corrupt if the header is incomplete, because no crash can cause this", async () => {
    const run = await recordRun(new FakeFileSystem(), recordedBatches());
    const path = activeSegment(run.fileSystem);
    const content = run.fileSystem.get(path);
    for (let cut = 0; cut < HEADER_BYTES; cut++) {
      if (content[cut] === 0) continue;
      const disk = withFile(run.fileSystem, path, content.slice().fill(0, cut));
      await assertCorrupt(disk, { file: path, offset: 0 }, `cut at ${cut}`);
    }
    await run.storage.close();
  });

  it("reports corrupt if the file is shorter than its allocated size", async () => {
    const run = await recordRun(new FakeFileSystem(), recordedBatches());
    const newest = run.fileSystem.paths().findLast((path) =>
      path.endsWith(".wal")
    );
    assert(newest !== undefined);
    // The newest segment may be a spare one without frames.
    for (const path of new Set([activeSegment(run.fileSystem), newest])) {
      const content = run.fileSystem.get(path);
      // A large batch can extend the file beyond its allocated size. A cut in
      // that part looks like an unfinished write, so it is not tested here.
      assert(content.length >= SEGMENT_BYTES);
      for (let length = 0; length < SEGMENT_BYTES; length += STRIDE) {
        const disk = withFile(run.fileSystem, path, content.slice(0, length));
        const error = await assertRejects(() => inspect(disk), RaftError);
        assertEquals(error.code, "corrupt", `cut to ${length}`);
        const offset = length < HEADER_BYTES ? 0 : length;
        assertEquals([error.file, error.offset], [path, offset]);
      }
    }
    await run.storage.close();
  });

  it("appends at the truncation point without reviving old frames (H47, H53, H61)", async () => {
    const run = await recordRun(new FakeFileSystem(), recordedBatches());
    const path = activeSegment(run.fileSystem);
    const content = run.fileSystem.get(path);
    const [first = 0, second = 0] = frameBounds(content);
    for (let cut = first + 1; cut < second; cut += STRIDE) {
      // Only the end of the batch reached the disk.
      const torn = content.slice();
      torn.fill(0, first, cut);
      torn.fill(0, second);
      const disk = withFile(run.fileSystem, path, torn);
      const storage = walOn(disk);
      const opened = await storage.open({ deployment: DEPLOYMENT });
      assertEquals(opened.repairs.length, 1);
      const last = opened.groups[0]?.lastIndex ?? 0;
      await storage.write([append(1, [command(9, last + 1, 3)])]);
      const { opened: again } = await inspect(disk.kill());
      assertEquals(again.repairs, []);
      assertEquals(again.groups[0]?.lastIndex, last + 1);
      await storage.close();
    }
    await run.storage.close();
  });
});

/** Batches for only two segments, so that every bit can be tested. */
function shortRun(): GroupWrite[][] {
  return recordedBatches().slice(0, 6);
}

describe("WalStorage with one flipped bit", () => {
  /**
   * Flips each bit of a range in turn and calls `check` with the resulting
   * disk.
   */
  async function flip(
    run: RecordedRun,
    path: string,
    range: { from: number; to: number; step?: number },
    check: (disk: FakeFileSystem, bit: string, at: number) => Promise<void>,
  ): Promise<number> {
    const content = run.fileSystem.get(path).slice();
    let tried = 0;
    for (let at = range.from; at < range.to; at += STRIDE) {
      for (let bit = 0; bit < 8; bit++) {
        content[at] = (content[at] ?? 0) ^ (1 << bit);
        const disk = withFile(run.fileSystem, path, content);
        content[at] = (content[at] ?? 0) ^ (1 << bit);
        await check(disk, `bit ${bit} of byte ${at}`, at);
        tried++;
      }
    }
    return tried;
  }

  it("reports file and offset if any frame before the last one is damaged (H48)", async () => {
    const run = await recordRun(new FakeFileSystem(), shortRun());
    await run.storage.close();
    const disk = run.fileSystem;
    let tried = 0;
    // With index files, recovery would skip sealed segments and miss the
    // damage.
    for (const path of disk.paths()) {
      if (path.endsWith(".idx")) disk.remove(path);
    }
    for (const path of disk.paths()) {
      if (!path.endsWith(".wal") || path > activeSegment(disk)) continue;
      const bounds = frameBounds(disk.get(path));
      // Skip the last frame of the log, which `close` has written. The next
      // test damages that frame.
      const last = path === activeSegment(disk) ? -2 : -1;
      const to = bounds.at(last) ?? 0;
      tried += await flip(run, path, { from: 0, to }, async (bad, bit, at) => {
        const before = bad.get(path).slice();
        const error = await assertRejects(() => inspect(bad), RaftError);
        assertEquals(error.code, "corrupt", `${bit} of ${path}: ${error}`);
        assertEquals(error.file, path, bit);
        const bound = bounds.findLast((one) => one <= at) ?? 0;
        assertEquals(error.offset, at < HEADER_BYTES ? 0 : bound, bit);
        assert(isEqual(bad.get(path), before), `${bit} was repaired`);
      });
    }
    assert(tried * STRIDE > 10_000, `only ${tried} flips`);
  });

  it("reports damage in the frame that close() writes, with its offset", async () => {
    const run = await recordRun(new FakeFileSystem(), shortRun());
    await run.storage.close();
    const path = activeSegment(run.fileSystem);
    const bounds = frameBounds(run.fileSystem.get(path));
    const [from = 0, to = 0] = bounds.slice(-2);
    await flip(run, path, { from, to }, async (disk, bit) => {
      await assertCorrupt(disk, { file: path, offset: from }, bit);
    });
  });

  it("removes a damaged last batch after a crash and reports it", async () => {
    const run = await recordRun(new FakeFileSystem(), shortRun());
    const path = activeSegment(run.fileSystem);
    const bounds = frameBounds(run.fileSystem.get(path));
    const [from = 0, to = 0] = bounds.slice(-2);
    await flip(run, path, { from, to }, async (disk, bit) => {
      const { opened, state } = await inspect(disk);
      assertEquals(state, run.states.at(-2), bit);
      assertEquals(opened.repairs.length, 1, bit);
      assertEquals(opened.repairs[0]?.offset, from, bit);
    });
    await run.storage.close();
  });

  it("loses nothing if the bit is in the zero padding after the last frame", async () => {
    const run = await recordRun(new FakeFileSystem(), shortRun());
    const disk = run.fileSystem;
    const path = activeSegment(disk);
    const from = frameBounds(disk.get(path)).at(-1) ?? 0;
    const range = { from, to: disk.get(path).length };
    await flip(run, path, range, async (bad, bit) => {
      const { opened, state } = await inspect(bad);
      assertEquals(state, run.states.at(-1), bit);
      assertEquals(opened.repairs.length, 1, bit);
    });
    await run.storage.close();
  });

  for (const name of ["identity", "closed"]) {
    it(`reports damage in the file ${name}`, async () => {
      const run = await recordRun(new FakeFileSystem(), shortRun());
      await run.storage.close();
      const path = join(DIRECTORY, name);
      const range = { from: 0, to: run.fileSystem.get(path).length };
      const tried = await flip(run, path, range, async (disk, bit) => {
        const error = await assertRejects(() => inspect(disk), RaftError);
        assertEquals(error.code, "corrupt", bit);
        assertEquals([error.file, error.offset], [path, 0], bit);
      });
      assertEquals(tried, 8 * Math.ceil(range.to / STRIDE));
      assert(range.to >= HEADER_BYTES);
    });
  }
});

function isEqual(left: Uint8Array, right: Uint8Array): boolean {
  return Buffer.compare(left, right) === 0;
}

/**
 * Creates two logs with the same identity and the same frame positions, but
 * with different entries.
 */
async function twins(): Promise<{
  readonly one: FakeFileSystem;
  readonly other: FakeFileSystem;
  /** Offsets of the frames: group creation, entry 1, entry 2, closing frame. */
  readonly bounds: readonly number[];
}> {
  const [one, other] = [new FakeFileSystem(), new FakeFileSystem()];
  for (const [i, disk] of [one, other].entries()) {
    const storage = await openOn(disk);
    await storage.write([createGroup(1, 1 + i)]);
    await storage.write([append(1, [command(1 + i, 1)])]);
    await storage.write([append(1, [command(1 + i, 2)])]);
    await storage.close();
  }
  return { one, other, bounds: frameBounds(one.get(segmentFile(1))) };
}

describe("WalStorage with a missing or foreign file", () => {
  it("reports every missing file that contained data (H49)", async () => {
    const run = await recordRun(new FakeFileSystem(), recordedBatches());
    await run.storage.close();
    const last = activeSegment(run.fileSystem);
    for (const path of run.fileSystem.paths()) {
      const disk = run.fileSystem.kill();
      disk.remove(path);
      const isNeeded = path.endsWith(".wal")
        ? path <= last
        : path.endsWith("/identity");
      if (!isNeeded) {
        const { state } = await inspect(disk);
        assertEquals(state, run.states.at(-1));
        continue;
      }
      await assertCorrupt(disk, { file: path }, path);
    }
  });

  it("rejects a foreign or misnamed segment (H61)", async () => {
    const run = await recordRun(new FakeFileSystem(), recordedBatches());
    await run.storage.close();
    const [one, two] = [segmentFile(1), segmentFile(2)];
    const swapped = withFile(run.fileSystem, two, run.fileSystem.get(one));
    await assertCorrupt(swapped, { file: two });
    const other = new FakeFileSystem();
    const storage = await openOn(other, { storageId: "f".repeat(32) });
    await storage.close();
    const mixed = withFile(run.fileSystem, one, other.get(one));
    const error = await assertRejects(() => inspect(mixed), RaftError);
    assertEquals(error.code, "identityMismatch");
    assertEquals(error.file, one);
  });

  it("rejects a frame whose checksum does not match the previous frame (H61)", async () => {
    const { one, other, bounds } = await twins();
    const [, from = 0, to = 0] = bounds;
    const path = segmentFile(1);
    const mixed = one.get(path).slice();
    mixed.set(other.get(path).subarray(from, to), from);
    const error = await assertRejects(
      () => inspect(withFile(one, path, mixed)),
      RaftError,
    );
    assertEquals(error.code, "corrupt");
    assertEquals(error.offset, from);
  });

  it("does not read a valid record of another log at the same position (H61)", async () => {
    const { one, other, bounds } = await twins();
    const path = segmentFile(1);
    const disk = one.kill();
    const storage = await openOn(disk);
    const [, from = 0, to = 0] = bounds;
    disk.get(path).set(other.get(path).subarray(from, to), from);
    const error = await assertRejects(
      () => storage.read({ group: 1, from: 1, through: 1, maxBytes: 1 }),
      RaftError,
    );
    assertEquals(error.code, "corrupt");
    assertEquals(error.file, path);
    await storage.close();
  });

  it("completes the creation of a log after an interruption at any step (H51)", async () => {
    for (let steps = 0;; steps++) {
      const disk = new FakeFileSystem();
      let left = steps;
      disk.onOperation = () => {
        if (left-- <= 0) throw new Error("The power failed");
      };
      const storage = walOn(disk);
      let isMade = true;
      await storage.open({ deployment: DEPLOYMENT }).catch(() => {
        isMade = false;
      });
      for (const keep of [0, 1]) {
        const after = disk.crash({
          keepBytes: (count) => keep * count,
          keepNames: (count) => keep * count,
        });
        const { opened } = await inspect(after);
        assertEquals(opened.groups, []);
      }
      if (isMade) break;
      assert(steps < 100, "creating the log never ends");
    }
  });
});
