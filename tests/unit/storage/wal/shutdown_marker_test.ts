/**
 * Tests the clean-shutdown marker, which exposes a lost tail even if the
 * remaining frames are valid (H48).
 */
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { crc32 } from "node:zlib";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  append,
  command,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import {
  activeSegment,
  assertCorrupt,
  DIRECTORY,
  frameBounds,
  HEADER_BYTES,
  inspect,
  recordedBatches,
  recordRun,
  segmentFile,
} from "../../../support/storage/wal/fixtures.ts";
import { newLog, openOn } from "../../../support/storage/wal/steps.ts";

const NOTE = join(DIRECTORY, "closed");

/** Creates a closed log with three batches in one segment. */
async function closedLog(): Promise<FakeFileSystem> {
  const { disk, storage } = await newLog();
  await storage.write([append(1, [command(1, 1)])]);
  await storage.write([append(1, [command(1, 2)])]);
  await storage.close();
  return disk;
}

describe("WalStorage with the clean-shutdown marker that close() writes", () => {
  it("detects that the log was cut between two batches, and reports the position", async () => {
    const disk = await closedLog();
    const path = segmentFile(1);
    const content = disk.get(path).slice();
    const bounds = frameBounds(content);
    assertEquals(bounds.length, 5);
    for (const cut of bounds.slice(0, -1)) {
      const short = disk.kill();
      short.put(path, content.slice().fill(0, cut));
      const before = short.fingerprint();
      await assertCorrupt(short, { file: path, offset: cut });
      assertEquals(short.kill().fingerprint(), before);
      // Without the marker, the log looks like that of a killed process.
      short.remove(NOTE);
      assertEquals((await inspect(short)).opened.repairs, []);
    }
  });

  it("reports lost frames in a later segment", async () => {
    const run = await recordRun(new FakeFileSystem(), recordedBatches());
    await run.storage.close();
    const disk = run.fileSystem.kill();
    const last = activeSegment(disk);
    assert(last > segmentFile(2));
    disk.get(last).fill(0, HEADER_BYTES);
    await assertCorrupt(disk, { file: last, offset: HEADER_BYTES });
  });

  it("removes the marker durably just before the first write", async () => {
    const disk = await closedLog();
    const before = disk.get(NOTE).slice();
    const idle = await openOn(disk);
    await idle.close();
    assertEquals(disk.get(NOTE), before);
    const storage = await openOn(disk);
    const written: string[] = [];
    disk.onOperation = ({ type, path }) => {
      if (type !== "write" || !path.endsWith(".wal")) return;
      written.push(path);
      const lost = disk.crash();
      assert(!lost.paths().includes(NOTE), "a crash restores the marker");
    };
    await storage.write([append(1, [command(1, 3)])]);
    assertEquals(written, [segmentFile(1)]);
    await storage.close();
    assertEquals((await inspect(disk.kill())).opened.repairs, []);
  });

  it("keeps the marker if the power fails after the log was closed (H51)", async () => {
    const disk = await closedLog();
    const after = disk.crash();
    assertEquals(after.get(NOTE), disk.get(NOTE));
  });

  it("writes no marker after a failure", async () => {
    const disk = await closedLog();
    const storage = await openOn(disk);
    disk.onOperation = ({ type }) => {
      if (type === "sync") throw new SystemError("EIO", "The disk is broken");
    };
    await assertRejects(() => storage.write([append(1, [command(1, 3)])]));
    await storage.close();
    assert(!disk.paths().includes(NOTE));
  });

  it("writes the marker atomically, even if close() is interrupted", async () => {
    for (let steps = 0;; steps++) {
      const { disk, storage } = await newLog();
      let left = steps;
      let isCut = false;
      disk.onOperation = () => {
        if (left-- > 0) return;
        isCut = true;
        throw new SystemError("EIO", "The power failed");
      };
      await storage.close();
      for (const keep of [0, 1]) {
        const after = disk.crash({
          keepBytes: (count) => keep * count,
          keepNames: (count) => keep * count,
        });
        assertEquals((await inspect(after)).opened.groups.length, 1);
      }
      if (!isCut) break;
      assert(steps < 100, "closing never ends");
    }
  });

  it("rejects a marker of another version as unsupportedFormat, and a marker of another log as corrupt", async () => {
    const disk = await closedLog();
    const bytes = disk.get(NOTE);
    const view = new DataView(bytes.buffer, bytes.byteOffset);
    view.setUint32(8, 2, true);
    view.setUint32(12, crc32(bytes.subarray(0, 12)), true);
    const version = await assertRejects(() => inspect(disk), RaftError);
    assertEquals(version.code, "unsupportedFormat");
    assertEquals(version.file, NOTE);
    const other = new FakeFileSystem();
    const storage = await openOn(other, { storageId: "f".repeat(32) });
    await storage.close();
    disk.put(NOTE, other.get(NOTE));
    await assertCorrupt(disk, { file: NOTE });
  });
});
