/** Tests `purge` of the write-ahead log. The crash search interrupts it. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";
import { assert, assertEquals, assertRejects } from "@std/assert";
import * as fc from "fast-check";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  append,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import type { WalStorageOptions } from "../../../../storage/wal/mod.ts";
import { DEPLOYMENT, walOn } from "../../../support/storage/wal/fixtures.ts";
import { FakeFileSystem } from "../../../support/storage/wal/fake_file_system.ts";
import { present } from "../../../support/present.ts";
import { until } from "../../../support/waiting.ts";

function entry(index: number, text: string) {
  const data = new TextEncoder().encode(text);
  return { type: "command", term: 1, index, data } as const;
}

/** Opens a log whose group 1 has obsolete entries and snapshots. */
async function openUsed(options?: Partial<WalStorageOptions>) {
  const disk = new FakeFileSystem();
  const storage = walOn(disk, options);
  await storage.open({ deployment: DEPLOYMENT });
  const entries = [entry(1, "secret"), entry(2, "secret"), entry(3, "kept")];
  await storage.write([createGroup(1), append(1, entries)]);
  for (const [index, text] of [[1, "secret"], [2, "state"]] as const) {
    const writer = await storage.snapshotWriter(1, metaAt(index, 1));
    await writer.write(new TextEncoder().encode(text));
    await writer.commit();
  }
  await storage.compact(1, 2);
  return { disk, storage };
}

function filesWith(disk: FakeFileSystem, text: string): string[] {
  return disk.paths().filter((it) => Buffer.from(disk.get(it)).includes(text));
}

describe("A purge of the write-ahead log", () => {
  it("durably removes entries, destroyed groups and every kind of old snapshot", async () => {
    const { disk, storage } = await openUsed({ tuning: { retainSegments: 3 } });
    await storage.write([createGroup(2), append(2, [entry(1, "secret")])]);
    await storage.destroyGroup(2);
    const [old = ""] = filesWith(disk, "secret")
      .filter((path) => path.endsWith(".snap"));
    const part = old.replace(".snap", `-${"0".repeat(32)}.part`);
    for (const path of [`${old}.damaged`, `${old}.gone`, part]) {
      disk.put(path, disk.get(old));
    }
    await storage.purge(1);
    const after = disk.crash();
    assertEquals(filesWith(after, "secret"), []);
    assertEquals(filesWith(after, "kept").length, 1);
    assertEquals(filesWith(after, "state").length, 1);
  });

  it("does not grow the log when it is repeated", async () => {
    const { disk, storage } = await openUsed({ segmentBytes: 64 << 20 });
    const size = () =>
      disk.paths().filter((path) => path.endsWith(".wal"))
        .reduce((sum, path) => sum + disk.get(path).length, 0);
    const before = size();
    for (const index of [4, 5, 6]) {
      // Only large frames make the segments grow.
      await storage.write([append(1, [entry(index, "x".repeat(200_000))])]);
      await storage.purge(1);
    }
    assertEquals(size(), before);
    await storage.close();
  });

  for (const code of ["ENOSPC", "EDQUOT", "EMFILE", "EACCES", "EPERM"]) {
    it(`fails alone if another segment is refused with ${code}`, async () => {
      const { disk, storage } = await openUsed();
      disk.onOperation = ({ path, type }) => {
        if (type !== "write" || !path.endsWith(".tmp")) return;
        throw Object.assign(new Error("refused"), { code });
      };
      await assertRejects(() => storage.purge(1), RaftError, "no room");
      await storage.write([append(1, [entry(4, "kept")])]);
      disk.onOperation = () => {};
      await storage.purge(1);
      assertEquals(filesWith(disk, "secret"), []);
      await storage.close();
    });
  }

  it("stops the log if the disk cannot flush (H44)", async () => {
    const { disk, storage } = await openUsed();
    disk.onOperation = ({ path, type }) => {
      if (type !== "sync" || !path.endsWith(".tmp")) return;
      throw Object.assign(new Error("broken"), { code: "EIO" });
    };
    await assertRejects(() => storage.purge(1), RaftError, "EIO");
    const write = () => storage.write([append(1, [entry(4, "kept")])]);
    await assertRejects(write, RaftError, "EIO");
    await storage.close();
  });

  it("waits for a read of an old segment", async () => {
    const { disk, storage } = await openUsed();
    const gate = Promise.withResolvers<void>();
    disk.onOperation = ({ type }) => {
      if (type !== "read") return;
      disk.onOperation = () => {};
      return gate.promise;
    };
    const read = storage.read({ group: 1, from: 3, through: 3, maxBytes: 99 });
    const purged = storage.purge(1);
    await until(() => filesWith(disk, "kept").length === 2);
    await setImmediate();
    gate.resolve();
    assertEquals(await read, [entry(3, "kept")]);
    await purged;
    assertEquals(filesWith(disk, "secret"), []);
    await storage.close();
  });

  it("succeeds however concurrent purges and writes interleave", () =>
    fc.assert(
      fc.property(fc.scheduler(), async (scheduler) => {
        const { disk, storage } = await openUsed();
        const pause = () => scheduler.schedule(Promise.resolve());
        disk.onOperation = ({ type }) =>
          type.startsWith("sync") ? pause() : undefined;
        const work = async (group: number) => {
          const entries = [
            entry(1, `gone-${group}`),
            entry(2, "x".repeat(3_000)),
          ];
          await storage.write([createGroup(group), append(group, entries)]);
          await storage.destroyGroup(group);
          await storage.purge(group);
          assertEquals(filesWith(disk, `gone-${group}`), []);
        };
        const all = [2, 3, 4, 5, 6].map((group) =>
          pause().then(() => work(group))
        );
        await scheduler.waitFor(Promise.all(all).then(() => storage.close()));
      }),
      { seed: 1, numRuns: 20 },
    ));

  /** Starts a second purge after a removal of the first, which resumes at a flush. */
  async function overlapPurges(atRemoval: number, atFlush: number) {
    const { disk, storage } = await openUsed({ tuning: { retainSegments: 9 } });
    for (const group of [2, 3]) {
      const entries = [entry(1, "x".repeat(3_000))];
      await storage.write([createGroup(group), append(group, entries)]);
    }
    for (const group of [1, 2, 3]) await storage.destroyGroup(group);
    const reached = Promise.withResolvers<void>();
    let second: Promise<void> | undefined;
    disk.onOperation = ({ path, type }) => {
      if (type === "unlink" && path.endsWith(".wal")) atRemoval--;
      if (!type.startsWith("sync") || atRemoval > 0) return;
      if (second === undefined) {
        second = storage.purge(2);
        return reached.promise;
      }
      if (--atFlush !== 0) return;
      reached.resolve();
      return setImmediate();
    };
    await storage.purge(1);
    await present(second);
    assertEquals(filesWith(disk, "secret"), []);
    await storage.close();
  }

  it("continues at any point of a later purge's rotation", async () => {
    for (const atRemoval of [1, 2, 3]) {
      for (const atFlush of [1, 2, 3, 4]) {
        await overlapPurges(atRemoval, atFlush);
      }
    }
  });

  for (const ending of [".wal", ".snap"]) {
    it(`fails while a ${ending} file cannot be deleted`, async () => {
      const { disk, storage } = await openUsed();
      disk.onOperation = ({ path, type }) => {
        if (type === "unlink" && path.endsWith(ending)) throw new Error("busy");
      };
      const error = await assertRejects(() => storage.purge(1), RaftError);
      assertEquals(error.code, "storageFailed");
      assert(filesWith(disk, "secret").length > 0);
      disk.onOperation = () => {};
      await storage.purge(1);
      assertEquals(filesWith(disk, "secret"), []);
      await storage.close();
    });
  }
});
