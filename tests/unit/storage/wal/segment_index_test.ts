/** Tests the index files that recovery reads instead of sealed segments. */
import { join } from "node:path";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { OpenedStorage } from "../../../../src/contracts/storage.ts";
import {
  append,
  command,
  commands,
  createGroup,
} from "../../../../src/testing/suites/storage_samples.ts";
import { describe as describeAll } from "../../../support/crash/steps.ts";
import { FakeFileSystem } from "../../../support/storage/wal/fake_file_system.ts";
import {
  activeSegment,
  DEPLOYMENT,
  DIRECTORY,
  frameBounds,
  HEADER_BYTES,
  recordedBatches,
  STORAGE_ID,
  walOn,
} from "../../../support/storage/wal/fixtures.ts";
import { newLog, openOn } from "../../../support/storage/wal/steps.ts";
import { STRIDE } from "../../../support/effort.ts";

function indexFiles(disk: FakeFileSystem): string[] {
  return disk.paths().filter((path) => path.endsWith(".idx"));
}

/**
 * Creates a closed log with several segments. `whole` describes its contents.
 */
async function closedLog(
  storageId = STORAGE_ID,
): Promise<{ disk: FakeFileSystem; whole: string }> {
  const disk = new FakeFileSystem();
  const storage = await openOn(disk, { segmentBytes: 512, storageId });
  for (const batch of recordedBatches()) await storage.write(batch);
  await storage.close();
  return { disk, whole: (await look(disk.kill())).text };
}

async function look(
  disk: FakeFileSystem,
): Promise<{ opened: OpenedStorage; text: string }> {
  const storage = walOn(disk, { segmentBytes: 512 });
  const opened = await storage.open({ deployment: DEPLOYMENT });
  try {
    return { opened, text: await describeAll(storage, opened) };
  } finally {
    await storage.close();
  }
}

describe("WalStorage index files", () => {
  it("exist only for full segments", async () => {
    const { disk } = await closedLog();
    const active = activeSegment(disk);
    const full = disk.paths().filter((path) =>
      path.endsWith(".wal") && path < active
    );
    assert(full.length >= 3);
    assertEquals(
      indexFiles(disk),
      full.map((path) => path.replace(".wal", ".idx")),
    );
  });

  it("are rebuilt identically if they are missing", async () => {
    const { disk, whole } = await closedLog();
    const before = indexFiles(disk).map((path) => [...disk.get(path)]);
    for (const path of indexFiles(disk)) disk.remove(path);
    const { opened, text } = await look(disk);
    assertEquals(opened.repairs, []);
    assertEquals(text, whole);
    const after = indexFiles(disk).map((path) => [...disk.get(path)]);
    assertEquals(after, before);
  });

  it("let open() read only a small part of each full segment", async () => {
    const disk = new FakeFileSystem();
    const options = { segmentBytes: 64 << 10, tuning: { tailBytes: 0 } };
    const storage = await openOn(disk, options);
    await storage.write([createGroup(1)]);
    for (let index = 1; index <= 40; index++) {
      await storage.write([append(1, [command(1, index, 8_000)])]);
    }
    await storage.close();
    const readAtOpening = async (from: FakeFileSystem) => {
      const full = new Set(
        indexFiles(disk).map((path) => path.replace(".idx", ".wal")),
      );
      let [bytes, path] = [0, ""];
      const read = from.read.bind(from);
      from.onOperation = (operation) => {
        if (operation.type === "read") path = operation.path;
      };
      from.read = async (...args) => {
        const count = await read(...args);
        if (full.has(path)) bytes += count;
        return count;
      };
      const again = await openOn(from, options);
      await again.close();
      return bytes / full.size;
    };
    assert(indexFiles(disk).length >= 4);
    const without = disk.kill();
    for (const path of indexFiles(disk)) without.remove(path);
    assert(await readAtOpening(without) > 50_000);
    assert(await readAtOpening(disk.kill()) < 2_000);
  });

  it("are rebuilt if they are damaged, and the repair is reported", async () => {
    const { disk, whole } = await closedLog();
    for (const path of indexFiles(disk)) {
      const content = disk.get(path).slice();
      for (let at = 0; at < content.length; at += 7 * STRIDE) {
        const bad = disk.kill();
        const spoilt = content.slice();
        spoilt[at] = (content[at] ?? 0) ^ 1 << at % 8;
        bad.put(path, spoilt);
        const { opened, text } = await look(bad);
        assertEquals(text, whole);
        assertEquals(opened.repairs, [
          {
            type: "damagedIndex",
            file: path,
            offset: 0,
            bytes: content.length,
          },
        ]);
        assertEquals(bad.get(path), content);
      }
    }
  });

  it("are ignored if they belong to another segment or another log", async () => {
    const { disk, whole } = await closedLog();
    const other = await closedLog("f".repeat(32));
    const [one = "", two = ""] = indexFiles(disk);
    const own = disk.get(one);
    const twin = await closedTwin();
    const orphans = [disk.get(two), other.disk.get(one), twin.get(one)];
    for (const content of orphans) {
      assert(content.join() !== own.join());
      const mixed = disk.kill();
      mixed.put(one, content);
      const { opened, text } = await look(mixed);
      assertEquals(opened.repairs, []);
      assertEquals(text, whole);
      assertEquals(mixed.get(one), own);
    }
  });

  it("do not hide that a segment comes from another log (H61)", async () => {
    const { disk } = await closedLog();
    const [, two = ""] = indexFiles(disk);
    const path = two.replace(".idx", ".wal");
    const twin = await closedTwin();
    for (const one of [path, two]) disk.put(one, twin.get(one));
    const error = await assertRejects(() => look(disk), RaftError);
    assertEquals(
      [error.code, error.file, error.offset],
      ["corrupt", path, HEADER_BYTES],
    );
  });

  it("do not hide damage in the sealing frame of a segment (H48)", async () => {
    const { disk } = await closedLog();
    const [one = ""] = indexFiles(disk);
    const path = one.replace(".idx", ".wal");
    const content = disk.get(path);
    const last = frameBounds(content).at(-2) ?? 0;
    content[last + 20] = (content[last + 20] ?? 0) ^ 1;
    const error = await assertRejects(() => look(disk), RaftError);
    assertEquals(
      [error.code, error.file, error.offset],
      ["corrupt", path, last],
    );
  });

  it("do not hide a damaged entry from read() (H60)", async () => {
    const { disk } = await closedLog();
    const [one = ""] = indexFiles(disk);
    const path = one.replace(".idx", ".wal");
    // The first entry of group 1 was never replaced.
    const entry = command(1, 1).type === "command"
      ? commands(1, 1, 1)[0]
      : undefined;
    assert(entry?.type === "command");
    const content = disk.get(path);
    const at = content.findIndex((_, i) =>
      entry.data.every((byte, j) => content[i + j] === byte)
    );
    assert(at > 0);
    content[at] = (content[at] ?? 0) ^ 1;
    const error = await assertRejects(() => look(disk), RaftError);
    assertEquals([error.code, error.file], ["corrupt", path]);
  });

  it("are removed if their segment does not exist", async () => {
    const { disk } = await closedLog();
    const stray = join(DIRECTORY, "0000000000000099.idx");
    disk.put(stray, new Uint8Array(9));
    disk.put(`${stray}.tmp`, new Uint8Array(9));
    const { opened } = await look(disk);
    assertEquals(opened.repairs, []);
    assert(!disk.paths().some((path) => path.startsWith(stray)));
  });

  it("are not written if the disk is full, and the log continues (H56)", async () => {
    const { disk, storage } = await newLog({ segmentBytes: 512 });
    disk.onOperation = ({ type, path }) => {
      if (type !== "write" || !path.endsWith(".idx.tmp")) return;
      throw Object.assign(new Error("The disk is full"), { code: "ENOSPC" });
    };
    for (let index = 1; index <= 20; index++) {
      await storage.write([append(1, [command(1, index, 100)])]);
    }
    await new Promise((resolve) => setImmediate(resolve));
    await storage.write([append(1, [command(1, 21, 100)])]);
    await storage.close();
    assertEquals(indexFiles(disk), []);
    disk.onOperation = () => {};
    assertEquals((await look(disk)).opened.groups[0]?.lastIndex, 21);
    assert(indexFiles(disk).length > 0);
  });
});

/** Creates a log with the same identity but other content. */
async function closedTwin(): Promise<FakeFileSystem> {
  const disk = new FakeFileSystem();
  const storage = await openOn(disk, { segmentBytes: 512 });
  await storage.write([createGroup(1, 3)]);
  for (let index = 1; index <= 9; index++) {
    await storage.write([append(1, [command(1, index, 90)])]);
  }
  await storage.close();
  return disk;
}
