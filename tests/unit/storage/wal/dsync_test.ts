/**
 * Tests the flush mode `dsync`, in which a write is durable when it returns.
 */
import { describe, it } from "node:test";
import { constants, readFileSync } from "node:fs";
import process from "node:process";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { nodeFileSystem } from "../../../../storage/node/file_system.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import {
  append,
  command,
  createGroup,
} from "../../../../src/testing/suites/storage_samples.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import {
  DEPLOYMENT,
  inspect,
  segmentFile,
} from "../../../support/storage/wal/bench.ts";
import { newLog, openOn } from "../../../support/storage/wal/steps.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { requires } from "../../../support/requires.ts";

/** Returns the flags of an open file, as Linux reports them. */
function readFlags(file: number): number {
  const path = `/proc/self/fdinfo/${file}`;
  const line = /^flags:\s+([0-7]+)$/m.exec(readFileSync(path, "utf8"));
  return Number.parseInt(line?.[1] ?? "", 8);
}

describe("WalStorage with flush dsync", () => {
  it("makes each write durable without a flush", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk, { flush: "dsync", segmentBytes: 4096 });
    let syncs = 0;
    disk.onOperation = ({ type, path }) => {
      if (type === "sync" && !path.endsWith(".tmp")) syncs++;
    };
    await storage.write([createGroup(1)]);
    // Fill several segments. The storage must not flush when it seals one.
    for (let index = 1; index <= 60; index++) {
      await storage.write([append(1, [command(1, index, 200)])]);
      const { opened } = await inspect(disk.crash());
      assertEquals(opened.groups[0]?.lastIndex, index);
    }
    assertEquals(syncs, 0);
    assert(disk.paths().includes(segmentFile(3)));
    await storage.close();
    assertEquals(disk.openCount, 0);
  });

  it("opens every segment in `durable` mode", async () => {
    const disk = new FakeFileSystem();
    const modes: string[] = [];
    const open = disk.open.bind(disk);
    disk.open = (path, mode) => {
      if (path.endsWith(".wal")) modes.push(mode);
      return open(path, mode);
    };
    const storage = await openOn(disk, { flush: "dsync" });
    await storage.write([createGroup(1)]);
    await storage.write([append(1, [command(1, 1, 1500)])]);
    await storage.close();
    assert(modes.length > 1);
    assertEquals([...new Set(modes)], ["durable"]);
  });

  it("rejects all later writes after a failed write (H44)", async () => {
    const { disk, storage } = await newLog({
      flush: "dsync",
      segmentBytes: 1 << 20,
    });
    let isFailing = true;
    disk.onOperation = ({ type }) => {
      if (type !== "write" || !isFailing) return;
      isFailing = false;
      throw new SystemError("EIO", "write");
    };
    const write = () => storage.write([append(1, [command(1, 1)])]);
    for (let i = 0; i < 2; i++) {
      const error = await assertRejects(write, RaftError);
      assertEquals(error.code, "storageFailed");
    }
    await storage.close();
  });

  it("is rejected on macOS, where O_DSYNC leaves data in the cache of the disk (H129)", async () => {
    const directory = temporaryDirectory();
    const platform = Object.getOwnPropertyDescriptor(process, "platform");
    assert(platform !== undefined);
    Object.defineProperty(process, "platform", {
      configurable: true,
      value: "darwin",
    });
    try {
      const storage = new WalStorage({ directory, flush: "dsync" });
      const error = await assertRejects(
        () => storage.open({ deployment: DEPLOYMENT }),
        RaftError,
      );
      assertEquals(error.code, "unsupported");
      await storage.close();
    } finally {
      Object.defineProperty(process, "platform", platform);
    }
  });

  it(
    "sets O_DSYNC on real segments and on no other files",
    requires("linux"),
    async () => {
      const directory = temporaryDirectory();
      const real = nodeFileSystem();
      const seen: string[] = [];
      const fileSystem = {
        ...real,
        open: (...args: Parameters<typeof real.open>) => {
          const file = real.open(...args);
          const flags = readFlags(file);
          // O_SYNC consists of O_DSYNC and another bit, which must not be set.
          const isDurable = (flags & constants.O_SYNC) === constants.O_DSYNC;
          if (isDurable) seen.push(args[0]);
          return file;
        },
      };
      const options = { directory, fileSystem, segmentBytes: 4096 };
      const storage = new WalStorage({ ...options, flush: "dsync" });
      await storage.open({ deployment: DEPLOYMENT });
      await storage.write([createGroup(1), append(1, [command(1, 1, 5000)])]);
      await storage.write([append(1, [command(1, 2, 5000)])]);
      await storage.close();
      assert(seen.length > 1);
      assert(seen.every((path) => path.endsWith(".wal")), `${seen}`);
      const again = new WalStorage({ directory });
      const { groups } = await again.open({ deployment: DEPLOYMENT });
      assertEquals(groups[0]?.lastIndex, 2);
      await again.close();
    },
  );
});
