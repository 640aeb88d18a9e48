/** Tests the log on disks that are slow, full or broken. */
import { basename } from "node:path";
import { describe, it } from "node:test";
import { setImmediate as breathe } from "node:timers/promises";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import {
  append,
  command,
  commands,
  createGroup,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  FakeFileSystem,
  type Operation,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import {
  DEPLOYMENT,
  DIRECTORY,
  inspect,
  segmentFile,
  walOn,
} from "../../../support/storage/wal/fixtures.ts";
import { newLog, openOn } from "../../../support/storage/wal/steps.ts";

/** Counts operations of a type from now on. */
function count(disk: FakeFileSystem, type: Operation["type"]): () => number {
  let seen = 0;
  disk.onOperation = (operation) => {
    if (operation.type === type) seen++;
  };
  return () => seen;
}

async function failure(action: () => Promise<unknown>): Promise<RaftError> {
  return await assertRejects(action, RaftError);
}

describe("WalStorage flushes", () => {
  it("batches a write and other queued calls into one flush", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk, { segmentBytes: 1 << 20 });
    const groups = Array.from({ length: 20 }, (_, i) => i + 2);
    await storage.write([1, ...groups].map((group) => createGroup(group)));
    const syncs = count(disk, "sync");
    await Promise.all([
      ...groups.map((group) => storage.destroyGroup(group)),
      storage.write([append(1, [command(1, 1)])]),
    ]);
    // The first call has its own flush. All others arrived meanwhile.
    assertEquals(syncs(), 2);
    await storage.close();
  });

  it("writes a batch for many groups with one write call", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk, { segmentBytes: 1 << 20 });
    const groups = Array.from({ length: 50 }, (_, i) => i + 1);
    await storage.write(groups.map((group) => createGroup(group)));
    const writes = count(disk, "write");
    await storage.write(
      groups.map((group) => append(group, commands(1, 1, 9))),
    );
    assertEquals(writes(), 1);
    await storage.close();
  });

  it("does not flush for batches with sync: false until they exceed 1 MiB", async () => {
    const { disk, storage } = await newLog({ segmentBytes: 2 << 20 });
    const syncs = count(disk, "sync");
    const lazy = { sync: false };
    for (let index = 1; index <= 10; index++) {
      await storage.write([append(1, [command(1, index, 100_000)])], lazy);
    }
    assertEquals(syncs(), 0);
    await storage.write([append(1, [command(1, 11, 100_000)])], lazy);
    assertEquals(syncs(), 1);
    await storage.close();
  });

  it("resolves writes without a flush in flush mode `none`", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk, {
      flush: "none",
      segmentBytes: 1 << 20,
    });
    const syncs = count(disk, "sync");
    await storage.write([createGroup(1), append(1, commands(1, 1, 9))]);
    assertEquals(syncs(), 0);
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.lastIndex, 9);
    await storage.close();
  });
});

function ignore(promise: Promise<unknown>): void {
  promise.catch(() => {});
}

describe("WalStorage on a failing disk", () => {
  it("unlocks the directory even if closing a full segment fails", async () => {
    const { disk, storage } = await newLog({ segmentBytes: 1_000 });
    const close = disk.close.bind(disk);
    disk.close = (handle) => {
      close(handle);
      disk.close = close;
      throw new SystemError("EIO", "close");
    };
    await failure(async () => {
      for (let index = 1;; index++) {
        await storage.write([append(1, [command(1, index, 600)])]);
      }
    });
    await storage.close();
    assertEquals(disk.openCount, 0);
    await (await openOn(disk)).close();
  });

  for (const type of ["write", "sync"] as const) {
    it(`rejects all later writes after one failed ${type} (H44)`, async () => {
      const disk = new FakeFileSystem();
      const storage = await openOn(disk);
      await storage.write([createGroup(1), append(1, commands(1, 1, 2))]);
      disk.onOperation = (operation) => {
        if (operation.type !== type) return;
        disk.onOperation = () => {};
        throw new SystemError("EIO", type);
      };
      const overlapping = [3, 4, 5].map((index) =>
        failure(() => storage.write([append(1, [command(1, index)])]))
      );
      for (const error of await Promise.all(overlapping)) {
        assertEquals(error.code, "storageFailed");
      }
      const later = await failure(() => storage.write([createGroup(2)]));
      assertEquals(later.code, "storageFailed");
      assert(later.message.includes("EIO"), later.message);
      await storage.close();
      assertEquals(disk.openCount, 0);
      const { opened } = await inspect(disk.kill());
      assert((opened.groups[0]?.lastIndex ?? 0) >= 2);
    });
  }

  for (const type of ["sync", "rename", "syncDirectory"] as const) {
    it(`rejects all later writes after a failed ${type} of a new segment (H44, H51)`, async () => {
      const { disk, storage } = await newLog();
      disk.onOperation = (operation) => {
        const isSpare = operation.path.includes(".tmp") ||
          operation.type === "syncDirectory";
        if (operation.type !== type || !isSpare) return;
        throw new SystemError("EIO", type);
      };
      await storage.write([append(1, [command(1, 1, 600)])]);
      await breathe();
      const error = await failure(() =>
        storage.write([append(1, [command(1, 2)])])
      );
      assertEquals(error.code, "storageFailed");
      await storage.close();
      assertEquals(disk.openCount, 0);
    });
  }

  it("handles partial writes", async () => {
    const disk = new FakeFileSystem();
    disk.maxWriteBytes = 7;
    const storage = await openOn(disk);
    await storage.write([createGroup(1), append(1, commands(1, 1, 30))]);
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.tail, commands(1, 1, 30));
    await storage.close();
  });

  it("reports failed reads and still accepts writes (H42)", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk);
    await storage.write([createGroup(1), append(1, commands(1, 1, 3))]);
    disk.onOperation = ({ type }) => {
      if (type === "read") throw new SystemError("EIO", "read");
    };
    const range = { group: 1, from: 1, through: 3, maxBytes: 1000 };
    const error = await failure(() => storage.read(range));
    assertEquals(error.code, "storageFailed");
    disk.onOperation = () => {};
    await storage.write([append(1, [command(1, 4)])]);
    assertEquals((await storage.read(range)).length, 3);
    await storage.close();
  });

  it("detects damaged entries at the next read (H60)", async () => {
    const { disk, storage } = await newLog({ segmentBytes: 4096 });
    for (const entry of commands(1, 1, 12)) {
      await storage.write([append(1, [entry])]);
    }
    const content = disk.get(segmentFile(1));
    const end = content.findLastIndex((byte) => byte !== 0);
    const read = (index: number) =>
      storage.read({ group: 1, from: index, through: index, maxBytes: 1 });
    let found = 0;
    for (let at = 60; at < end; at += 7) {
      content[at] = (content[at] ?? 0) ^ 0x10;
      for (let index = 1; index <= 12; index++) {
        const result = await read(index).catch((error: RaftError) => error);
        if (!(result instanceof RaftError)) {
          assertEquals(result, [command(1, index)], `byte ${at}`);
          continue;
        }
        assertEquals(result.code, "corrupt");
        assertEquals(result.file, segmentFile(1));
        assert((result.offset ?? 0) <= at, `byte ${at}: ${result.offset}`);
        found++;
      }
      content[at] = (content[at] ?? 0) ^ 0x10;
    }
    // Most bytes belong to entries, so at least half must cause an error.
    assert(found > end / 7 / 2, `found ${found} of ${end / 7}`);
    await storage.close();
  });
});

describe("WalStorage after its process was killed", () => {
  it("makes unflushed data durable before open() returns it (H45)", async () => {
    const { disk, storage } = await newLog();
    // The write reaches the page cache, but the process dies during the flush.
    disk.onOperation = ({ type }) =>
      type === "sync" ? new Promise<void>(() => {}) : undefined;
    ignore(storage.write([append(1, commands(1, 1, 3))]));
    await breathe();
    disk.onOperation = () => {};
    disk.forgetLocks();
    const again = walOn(disk);
    const { groups } = await again.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.lastIndex, 3);
    const after = disk.crash();
    const { opened } = await inspect(after);
    assertEquals(opened.groups[0]?.lastIndex, 3);
    await again.close();
  });
});

describe("WalStorage on a full disk", () => {
  it("accepts writes until it needs a new segment (H56)", async () => {
    const { disk, storage } = await newLog();
    disk.capacity = 1200;
    await storage.write([append(1, [command(1, 1, 500)])]);
    await breathe();
    await storage.write([append(1, [command(1, 2, 50)])]);
    const full = await failure(() =>
      storage.write([append(1, [command(1, 3, 900)])])
    );
    assertEquals(full.code, "storageFailed");
    assert(full.message.includes("ENOSPC"), full.message);
    await storage.close();
    assertEquals(disk.openCount, 0);
    const after = disk.kill();
    const { opened } = await inspect(after);
    assertEquals(opened.groups[0]?.lastIndex, 2);
    assertEquals(opened.repairs, []);
  });

  it("creates the next segment later if there is space again", async () => {
    const { disk, storage } = await newLog();
    disk.capacity = 1200;
    await storage.write([append(1, [command(1, 1, 500)])]);
    await breathe();
    disk.capacity = Infinity;
    await storage.write([append(1, [command(1, 2, 900)])]);
    await storage.close();
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.lastIndex, 2);
  });

  it("rejects the first open with storageFailed", async () => {
    const disk = new FakeFileSystem();
    disk.capacity = 300;
    const error = await failure(() => openOn(disk));
    assertEquals(error.code, "storageFailed");
    assertEquals(disk.openCount, 0);
    disk.capacity = Infinity;
    await (await openOn(disk)).close();
  });
});

describe("WalStorage with several segments", () => {
  /** Records all operations with the names of their files. */
  function record(disk: FakeFileSystem): string[] {
    const seen: string[] = [];
    disk.onOperation = ({ type, path }) => {
      seen.push(`${type} ${basename(path)}`);
    };
    return seen;
  }

  it("syncs the full segment before it writes to the next one (H51, H52)", async () => {
    const { disk, storage } = await newLog();
    const seen = record(disk);
    await storage.write([append(1, [command(1, 1, 1500)])]);
    await storage.close();
    // The fake disk reports an open file under the name that it had when it was
    // opened.
    const [one, two] = ["0000000000000001.wal", "0000000000000002.wal.tmp"];
    assertEquals(seen.slice(0, 11), [
      `unlink ${two}`,
      `open ${two}`,
      `write ${two}`,
      `write ${two}`,
      `sync ${two}`,
      `rename ${two}`,
      "syncDirectory data",
      `write ${one}`,
      `sync ${one}`,
      `write ${two}`,
      `sync ${two}`,
    ]);
  });

  it("preallocates the next segment", async () => {
    const { disk, storage } = await newLog();
    await storage.write([append(1, [command(1, 1, 400)])]);
    await breathe();
    assert(disk.paths().includes(segmentFile(2)));
    let made = 0;
    disk.onOperation = ({ type, path }) => {
      if (type === "rename" && path.endsWith(".wal.tmp")) made++;
    };
    await storage.write([append(1, [command(1, 2, 400)])]);
    assertEquals(made, 0);
    await storage.close();
  });

  it("stores batches of any size", async () => {
    const { disk, storage } = await newLog({ segmentBytes: 256 });
    const log = Array.from(
      { length: 60 },
      (_, i) => command(1, i + 1, i * i),
    );
    for (const entry of log) await storage.write([append(1, [entry])]);
    const { opened } = await inspect(disk.kill());
    assertEquals(opened.groups[0]?.tail, log);
    await storage.close();
  });
});

describe("WalStorage options", () => {
  it("are rejected if they are out of range", () => {
    const directory = DIRECTORY;
    for (const segmentBytes of [0, 255, 1.5, NaN, 2 ** 31]) {
      assertThrows(
        () => new WalStorage({ directory, segmentBytes }),
        RangeError,
      );
    }
    for (const tailBytes of [-1, 0.5, 2 ** 30]) {
      assertThrows(
        () => new WalStorage({ directory, tuning: { tailBytes } }),
        RangeError,
      );
    }
  });

  it("limit the number of entries that open() returns", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk, { segmentBytes: 1 << 20 });
    const log = commands(1, 1, 500, 100);
    await storage.write([createGroup(1)]);
    for (const entry of log) await storage.write([append(1, [entry])]);
    await storage.close();
    const again = walOn(disk, { tuning: { tailBytes: 5320 } });
    const { groups } = await again.open({ deployment: DEPLOYMENT });
    const tail = groups[0]?.tail ?? [];
    assert(tail.length >= 8 && tail.length <= 10, `${tail.length} entries`);
    assertEquals(tail, log.slice(-tail.length));
    await again.close();
  });
});
