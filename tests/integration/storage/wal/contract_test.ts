/**
 * Tests the log against the storage contract, on a fake disk and on a real one.
 */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import {
  cpSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { basename, join } from "node:path";
import { setImmediate } from "node:timers";
import {
  storageCases,
  type StorageUnderTest,
} from "../../../../src/testing/mod.ts";
import { nodeFileSystem } from "../../../../storage/node/file_system.ts";
import { commands } from "../../../../src/testing/suites/storage_samples.ts";
import { createWal, type WalStorage } from "../../../../storage/wal/wal.ts";
import {
  FakeFileSystem,
  SystemError,
} from "../../../support/storage/wal/fake_file_system.ts";
import { DIRECTORY, walOn } from "../../../support/storage/wal/fixtures.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

/** Flips a bit in the payload that the contract suite wrote at `index`. */
function spoil(content: Uint8Array, index: number): void {
  const [entry] = commands(1, index, index);
  if (entry?.type !== "command") {
    throw new Error("The sample entry is not a command");
  }
  const at = Buffer.from(content).indexOf(entry.data);
  if (at >= 0) content[at] = (content[at] ?? 0) ^ 4;
}

/** A disk that loses all unsynced data in a crash. */
function onFakeDisk(segmentBytes: number): StorageUnderTest {
  let disk = new FakeFileSystem();
  let isFailing = false;
  const wire = () => {
    disk.onOperation = ({ type }) => {
      if (type !== "sync" || !isFailing) return;
      isFailing = false;
      throw new SystemError("EIO", "fdatasync");
    };
  };
  wire();
  return {
    attach: () => walOn(disk, { segmentBytes }),
    crash: () => {
      disk = disk.crash();
      wire();
      return Promise.resolve();
    },
    failNextFlush: () => void (isFailing = true),
    damage: (_group, index) => {
      for (const path of disk.paths()) spoil(disk.get(path), index);
      return Promise.resolve();
    },
    fingerprint: async () => {
      // Wait until the storage has created its next segment in the background.
      await new Promise((resolve) => setImmediate(resolve));
      return disk.fingerprint();
    },
    dispose: () => Promise.resolve(),
  };
}

/** A real disk. A crash kills only the process, so the page cache survives. */
class RealDisk implements StorageUnderTest {
  readonly #root = temporaryDirectory();
  #generation = 0;
  #isFailing = false;
  #last: WalStorage | undefined;
  /** The file removals that are still running in the background. */
  readonly #removals = new Set<Promise<void>>();

  attach(): WalStorage {
    const real = nodeFileSystem();
    const sync = (file: number) => {
      if (!this.#isFailing) return real.sync(file);
      this.#isFailing = false;
      return Promise.reject(new SystemError("EIO", "fdatasync"));
    };
    const unlinkLater = (path: string) => {
      const removal = real.unlinkLater(path);
      const over = () => void this.#removals.delete(removal);
      this.#removals.add(removal);
      removal.then(over, over);
      return removal;
    };
    this.#last = createWal({
      directory: this.#directory(),
      segmentBytes: 64 << 10,
      fileSystem: { ...real, sync, unlinkLater },
    });
    return this.#last;
  }

  /** Copies the files in the state that a killed process would leave. */
  async crash(): Promise<void> {
    // `cpSync` fails if a file disappears meanwhile.
    while (this.#removals.size > 0) await Promise.allSettled(this.#removals);
    const from = this.#directory();
    this.#generation++;
    cpSync(from, this.#directory(), {
      recursive: true,
      // Skip the lock. A killed process no longer holds it, and `cpSync` cannot
      // copy the socket.
      filter: (path) => !basename(path).startsWith("lock-"),
    });
    await this.#last?.close();
  }

  failNextFlush(): void {
    this.#isFailing = true;
  }

  damage(_group: number, index: number): Promise<void> {
    const path = join(this.#directory(), "0000000000000001.wal");
    const content = readFileSync(path);
    spoil(content, index);
    writeFileSync(path, content);
    return Promise.resolve();
  }

  fingerprint(): Promise<string> {
    const directory = this.#directory();
    const names = readdirSync(directory).sort();
    const files = names.map((name) => {
      // The lock file is a socket and has no content.
      if (name.startsWith("lock-")) return name;
      return `${name}=${
        readFileSync(join(directory, name)).toString("base64")
      }`;
    });
    return Promise.resolve(files.join("\n"));
  }

  dispose(): Promise<void> {
    rmSync(this.#root, { recursive: true });
    return Promise.resolve();
  }

  #directory(): string {
    return join(this.#root, "deep", `data-${this.#generation}`);
  }
}

describe("WalStorage on a disk that loses unsynced data", () => {
  const create = () => onFakeDisk(1 << 20);
  for (const { name, run } of storageCases({ create, snapshots: true })) {
    it(name, run);
  }
});

describe("WalStorage with segments smaller than its batches", () => {
  const create = () => onFakeDisk(256);
  for (const { name, run } of storageCases({ create, snapshots: true })) {
    it(name, run);
  }
});

describe("WalStorage with real files and a killed process", () => {
  const create = () => new RealDisk();
  for (const { name, run } of storageCases({ create, snapshots: true })) {
    it(name, run);
  }
});

// Many tests of the log rely on the fake disk, so test the fake disk too.
describe("FakeFileSystem", () => {
  it("loses exactly the unsynced data in a crash", async () => {
    const disk = new FakeFileSystem();
    const path = join(DIRECTORY, "a");
    const file = disk.open(path, "create");
    disk.write(file, new Uint8Array([1, 2, 3]), 0);
    await disk.sync(file);
    disk.write(file, new Uint8Array([9]), 1);
    if (disk.crash().paths().length !== 0) {
      throw new Error("An unsynced name survived");
    }
    await disk.syncDirectory(DIRECTORY);
    const left = disk.crash().get(path);
    if (left.join() !== "1,2,3") throw new Error(`Left: ${left.join()}`);
  });
});
