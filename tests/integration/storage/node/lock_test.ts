/** Tests that only one process at a time can use a data directory (H80). */
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { describe, it, mock } from "node:test";
import { createServer } from "node:net";
import os from "node:os";
import { basename, join } from "node:path";
import process from "node:process";
import { setImmediate } from "node:timers/promises";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { RaftHost } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork } from "@balsa/raft/testing";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { nodeFileSystem } from "../../../../storage/node/file_system.ts";
import { WalStorage } from "../../../../storage/wal/mod.ts";
import {
  computeBootId,
  lockDirectory,
  lockHolder,
} from "../../../../storage/node/lock.ts";
import { createGroup } from "../../../../src/testing/suites/storage_samples.ts";
import { createWal } from "../../../../storage/wal/wal.ts";
import { DEPLOYMENT } from "../../../support/storage/wal/fixtures.ts";
import { sendSignal } from "../../../support/processes.ts";
import { requires } from "../../../support/requires.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { assertMentions } from "../../../support/messages.ts";

/** Short lock intervals, so that the tests do not wait long. */
const TIMING = { renewMs: 20, trustMs: 100, expiryMs: 200 };
/** Timing generous enough to tolerate a pause of this process. */
const LONG_TIMEOUT = { renewMs: 60_000, trustMs: 4_000, expiryMs: 5_000 };

async function inFolder(
  body: (folder: string) => Promise<void>,
  name = "data",
): Promise<void> {
  const root = temporaryDirectory();
  const folder = join(root, name);
  fs.mkdirSync(folder);
  await body(folder);
}

async function open(directory: string): Promise<WalStorage> {
  const storage = new WalStorage({ directory, segmentBytes: 4096 });
  await storage.open({ deployment: DEPLOYMENT });
  return storage;
}

/** Opens a log with one group that checks its lock at every write. */
async function openWatchful(directory: string): Promise<WalStorage> {
  const storage = createWal({
    directory,
    segmentBytes: 4096,
    fileSystem: {
      ...nodeFileSystem(),
      lock: (path) => lockDirectory(path, { ...TIMING, trustMs: 0 }),
    },
  });
  await storage.open({ deployment: DEPLOYMENT });
  await storage.write([createGroup(1)]);
  return storage;
}

function lockFiles(folder: string): string[] {
  return fs.readdirSync(folder).filter((name) => name.startsWith("lock"));
}

/** Returns the path of the only lock in a directory. */
function lockFile(folder: string): string {
  const [name = "", ...more] = lockFiles(folder);
  assertEquals(more, []);
  return join(folder, name);
}

/**
 * Returns the name of the lock file that the process `pid` would create under
 * this kernel.
 */
async function makeLockName(folder: string, pid: number): Promise<string> {
  const lock = await lockDirectory(folder);
  const [start, kernel] = basename(lockFile(folder)).split("-");
  await lock.release();
  return `${start}-${kernel}-${pid}-01234567`;
}

/** Simulates a file system that responds to a renewal only after `answer()`. */
async function withSlowRenewals(
  body: (renewals: {
    /** Lets the timers of all locks fire once. */
    readonly start: () => void;
    readonly count: () => number;
    readonly answer: () => void;
  }) => Promise<void>,
): Promise<void> {
  let answer = () => {};
  const renewal = mock.method(
    fs.promises,
    "utimes",
    () => new Promise<void>((resolve) => answer = resolve),
  );
  mock.timers.enable({ apis: ["setInterval"] });
  try {
    await body({
      start: () => mock.timers.tick(TIMING.renewMs),
      count: () => renewal.mock.callCount(),
      answer: () => answer(),
    });
  } finally {
    mock.timers.reset();
    renewal.mock.restore();
  }
}

interface Listener {
  pause(): void;
  kill(): Promise<void>;
}

/** Starts a process that listens on a socket until it is killed. */
async function listener(
  path: string,
  body: (listener: Listener) => Promise<void>,
): Promise<void> {
  const isDeno = /deno/.test(basename(process.execPath));
  const code = `import("node:net").then(({ createServer }) =>
    createServer().listen(${JSON.stringify(path)}, () => console.log(1)))`;
  const child = spawn(
    process.execPath,
    [isDeno ? "eval" : "-e", code],
    { stdio: ["ignore", "pipe", "ignore"] },
  );
  const exited = once(child, "exit");
  const kill = async () => {
    sendSignal(child, "SIGKILL");
    await exited;
  };
  try {
    await once(child.stdout, "data");
    await body({ pause: () => sendSignal(child, "SIGSTOP"), kill });
  } finally {
    await kill();
  }
}

async function assertHeld(folder: string, pid: number): Promise<void> {
  const before = fs.readdirSync(folder).sort();
  const error = await assertRejects(() => lockDirectory(folder), RaftError);
  assertEquals(error.code, "locked");
  assertMentions(error.message, folder, `process ${pid}`);
  assertEquals(fs.readdirSync(folder).sort(), before);
  assertEquals(await lockHolder(folder), pid);
}

/**
 * Checks that a lock counts as held while its file is updated, and as free
 * afterwards.
 */
async function assertHeldByRenewal(
  folder: string,
  path: string,
): Promise<void> {
  let beats = 0;
  const timer = setInterval(() => {
    const time = new Date(1e12 + ++beats);
    fs.utimesSync(path, time, time);
  }, TIMING.renewMs);
  try {
    // With a short expiry, a pause of this process would free the lock.
    const error = await assertRejects(
      () => lockDirectory(folder, { ...TIMING, expiryMs: 10_000 }),
      RaftError,
    );
    assertEquals(error.code, "locked");
  } finally {
    clearInterval(timer);
  }
  assertEquals(lockFile(folder), path);
  const lock = await lockDirectory(folder, TIMING);
  assert(lockFile(folder) !== path);
  await lock.release();
}

describe("Lock of a data directory", () => {
  it("mentions reloads only to the holder, not to a container with the same PID", () =>
    inFolder(async (folder) => {
      const refusal = async () =>
        (await assertRejects(() => lockDirectory(folder, TIMING), RaftError))
          .message;
      const lock = await lockDirectory(folder);
      assertMentions(
        await refusal().finally(() => lock.release()),
        "this process",
        "dev server",
      );

      const path = join(folder, await makeLockName(folder, process.pid));
      const container = createServer((socket) => socket.destroy());
      await once(container.listen(path), "listening");
      const message = await refusal().finally(() => container.close());
      assertMentions(message, "another container");
      assert(!/this process|dev server/.test(message), message);
    }));

  it("rejects a second open, names the holder and changes no file", () =>
    inFolder(async (directory) => {
      const storage = await open(directory);
      const before = fs.readdirSync(directory).sort();
      const error = await assertRejects(() => open(directory), RaftError);
      assertEquals(error.code, "locked");
      assert(error.message.includes(`process ${process.pid} `), error.message);
      assertEquals(error.file, lockFile(directory));
      assertEquals(fs.readdirSync(directory).sort(), before);
      await storage.close();
      assertEquals(lockFiles(directory), []);
      await (await open(directory)).close();
    }));

  it("can be acquired while its holder in this process is shutting down", () =>
    inFolder(async (folder) => {
      const first = await lockDirectory(folder);
      setTimeout(() => first.release(), 50);
      const second = await lockDirectory(folder, LONG_TIMEOUT);
      await second.release();
    }));

  it("is held while its process is running or paused, and released when it is killed", () =>
    inFolder(async (folder) => {
      // Use our own PID, as a process in another container could.
      const path = join(folder, await makeLockName(folder, process.pid));
      await listener(path, async ({ pause, kill }) => {
        await assertHeld(folder, process.pid);
        pause();
        await assertHeld(folder, process.pid);
        await kill();
        assertEquals(lockFiles(folder), [basename(path)]);
        assertEquals(await lockHolder(folder), undefined);
        const lock = await lockDirectory(folder);
        assert(lockFile(folder) !== path);
        await lock.release();
      });
    }));

  it("works in a directory whose path is too long for a socket", () =>
    inFolder(async (folder) => {
      const lock = await lockDirectory(folder);
      await assertHeld(folder, process.pid);
      await lock.release();
      assertEquals(lockFiles(folder), []);
    }, "long".repeat(40)));

  it("cannot be acquired while a process under another kernel renews it", () =>
    inFolder(async (folder) => {
      const path = join(folder, "lock-abcdef01-7-01234567");
      fs.writeFileSync(path, "");
      await assertHeldByRenewal(folder, path);
    }));

  it(
    "is free at once only if it is on a local disk and predates the reboot",
    requires("linux"),
    () =>
      inFolder(async (folder) => {
        const path = join(folder, "lock-abcdef01-7-01234567");
        const [ext4, nfs] = [0xef53, 0x6969];
        const cases = [
          { type: ext4, ageS: 60, uptimeS: 30, waits: false },
          { type: ext4, ageS: 60, uptimeS: 90, waits: true },
          { type: ext4, ageS: 2, uptimeS: 1, waits: true },
          { type: nfs, ageS: 60, uptimeS: 30, waits: true },
        ];
        for (const { type, ageS, uptimeS, waits } of cases) {
          await listener(path, ({ kill }) => kill());
          const now = new Date(Date.now() + ageS * 1_000);
          // The holder's clock, which sets the modification time, is ignored.
          fs.utimesSync(path, now, now);
          const mocks = [
            mock.method(Date, "now", () => now.getTime()),
            mock.method(os, "uptime", () => uptimeS),
            mock.method(fs, "statfsSync", () => ({ type })),
          ];
          try {
            assertEquals(await lockHolder(folder), waits ? 7 : undefined);
            const timing = { ...TIMING, expiryMs: waits ? 0 : Infinity };
            await (await lockDirectory(folder, timing)).release();
          } finally {
            for (const method of mocks) method.mock.restore();
          }
        }
      }),
  );

  it("cannot be acquired while a process on another mount renews it", () =>
    inFolder(async (folder) => {
      const device = fs.statSync(folder).dev + 1;
      const path = join(
        folder,
        `lock-${computeBootId(folder, device)}-7-01234567`,
      );
      // Through another mount, a live holder's socket refuses connections just
      // like a dead one's.
      await listener(path, ({ kill }) => kill());
      await assertHeldByRenewal(folder, path);
    }));

  it("stops the log at the next write if another process has taken the lock", () =>
    inFolder(async (directory) => {
      const storage = await openWatchful(directory);
      const path = lockFile(directory);
      // Delete the lock file, as a process on another machine does to take the
      // lock.
      fs.rmSync(path);
      const lastMs = Date.now();
      while (Date.now() === lastMs) await setImmediate();
      const error = await assertRejects(
        () => storage.write([createGroup(2)]),
        RaftError,
      );
      assertEquals([error.code, error.file], ["locked", path]);
      await storage.close();
    }));

  it("is lost by a paused holder that renews it just as another process takes over", () =>
    inFolder(async (folder) => {
      for (const pausedMs of [0, 2 * LONG_TIMEOUT.trustMs]) {
        const lock = await lockDirectory(folder, LONG_TIMEOUT);
        // The other process has its own lock file, but has not deleted ours yet.
        const other = join(folder, "lock-abcdef01-7-01234567");
        fs.writeFileSync(other, "");
        const nowMs = Date.now() + pausedMs;
        const clock = mock.method(Date, "now", () => nowMs);
        try {
          if (pausedMs === 0) lock.confirm();
          else assertThrows(() => lock.confirm(), RaftError, "taken its lock");
        } finally {
          clock.mock.restore();
          await lock.release();
          fs.rmSync(other);
        }
      }
    }));

  it("stops even idle members if another process has taken the lock", () =>
    inFolder(async (directory) => {
      const address = "a:1";
      const host = await RaftHost.start({
        log: false,
        deployment: DEPLOYMENT,
        address,
        storage: createWal({
          directory,
          fileSystem: {
            ...nodeFileSystem(),
            lock: (path) => lockDirectory(path, TIMING),
          },
        }),
        transport: new MemoryNetwork().transport(),
      });
      const group = await host.startGroup({
        group: 1,
        id: 1,
        members: [{ id: 1, address }],
        machine: new KvMachine(),
      });
      await group.read({ type: "get", key: "a" });
      fs.rmSync(lockFile(directory));
      for await (const event of host.events()) {
        if (event.type === "stopped") break;
      }
      const error = await assertRejects(
        () => group.read({ type: "get", key: "a" }),
        RaftError,
      );
      assertEquals(error.code, "locked");
      await host.stop();
    }));

  it("is renewed asynchronously, one renewal at a time", () =>
    inFolder((folder) =>
      withSlowRenewals(async ({ start, count, answer }) => {
        const lock = await lockDirectory(folder, TIMING);
        start();
        start();
        assertEquals(count(), 1);
        answer();
        await setImmediate();
        start();
        assertEquals(count(), 2);
        answer();
        await lock.release();
      })
    ));

  it("measures the age of a slow renewal from its start", () =>
    inFolder((folder) =>
      withSlowRenewals(async ({ start, answer }) => {
        const lock = await lockDirectory(folder, { ...TIMING, trustMs: 0 });
        start();
        // Another process takes the lock after the renewal, but before this
        // process continues.
        fs.rmSync(lockFile(folder));
        const lastMs = Date.now();
        while (Date.now() === lastMs) await setImmediate();
        answer();
        await Promise.resolve();
        const error = assertThrows(() => lock.confirm(), RaftError);
        assertEquals(error.code, "locked");
        await lock.release();
      })
    ));

  it("keeps close() from writing after another process has taken over", () =>
    inFolder(async (directory) => {
      const storage = await openWatchful(directory);
      fs.rmSync(lockFile(directory));
      const content = () =>
        fs.readdirSync(directory).filter((name) => !name.startsWith("lock"))
          .map((name) => [name, fs.readFileSync(join(directory, name))]);
      const before = content();
      const lastMs = Date.now();
      while (Date.now() === lastMs) await setImmediate();
      await storage.close();
      assertEquals(content(), before);
    }));

  it("stops the log if another process takes the lock during a write (H58)", () =>
    inFolder(async (directory) => {
      const real = nodeFileSystem();
      let isTaken = false;
      const storage = createWal({
        directory,
        segmentBytes: 4096,
        fileSystem: {
          ...real,
          lock: (path) => lockDirectory(path, { ...TIMING, trustMs: 0 }),
          async sync(file) {
            await real.sync(file);
            if (isTaken) fs.rmSync(lockFile(directory), { force: true });
            const lastMs = Date.now();
            while (Date.now() === lastMs) await setImmediate();
          },
        },
      });
      await storage.open({ deployment: DEPLOYMENT });
      await storage.write([createGroup(1)]);
      isTaken = true;
      const error = await assertRejects(
        () => storage.write([createGroup(2)]),
        RaftError,
      );
      assertEquals(error.code, "locked");
      await storage.close();
    }));

  it("is granted to exactly one of several concurrent open() calls", () =>
    inFolder(async (folder) => {
      for (let round = 0; round < 5; round++) {
        const all = Array.from({ length: 6 }, () => lockDirectory(folder));
        const settled = await Promise.allSettled(all);
        const held = settled.flatMap((result) => {
          if (result.status === "fulfilled") return [result.value];
          assertEquals(result.reason.code, "locked");
          return [];
        });
        assertEquals(held.length, 1);
        assertEquals(lockFiles(folder).length, 1);
        await held[0]?.release();
      }
    }));

  it("is released after a failed open, and the same storage can open again", () =>
    inFolder(async (directory) => {
      const first = await open(directory);
      await first.write([createGroup(1)]);
      await first.close();
      const storage = new WalStorage({ directory, segmentBytes: 4096 });
      await assertRejects(() => storage.open({ deployment: "other" }));
      await storage.open({ deployment: DEPLOYMENT });
      await assertRejects(() => storage.open({ deployment: DEPLOYMENT }));
      await storage.close();
      assertEquals(lockFiles(directory), []);
    }));
});
