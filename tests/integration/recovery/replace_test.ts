/**
 * Tests the replacement of a directory. After an interruption, the old log must be
 * in place, or the new one must be complete.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import fs, {
  chownSync,
  cpSync,
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { basename, dirname, join } from "node:path";
import process from "node:process";
import { describe, it, mock } from "node:test";
import { restore, ToolError } from "@balsa/raft/recovery";
import { copyOwnership } from "../../../src/recovery/files/file_owner.ts";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import type { ForceOptions } from "../../../src/recovery/force/force_plan.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { planRepair, repair } from "../../../src/recovery/repair/repair.ts";
import {
  finishReplacement,
  replaceDirectory,
} from "../../../src/recovery/files/replace_directory.ts";
import { verify } from "../../../src/recovery/inspect/verify.ts";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TOMBSTONE_GROUP } from "../../../src/codec/host_records.ts";
import { Tombstones } from "../../../src/host/startup/tombstones.ts";
import { flip, makeLog, openLog } from "../../support/recovery/logs.ts";
import {
  fingerprint,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";
import { requires } from "../../support/requires.ts";
import { SystemError } from "../../support/storage/wal/fake_file_system.ts";

/** Options to force a new cluster from the log of {@linkcode madeLog}. */
function optionsFor(directory: string): ForceOptions {
  return { directory, id: 7, deployment: "orders-2" };
}

async function madeLog(site: Site): Promise<string> {
  const directory = site.path("log");
  await (await makeLog(directory)).close();
  return directory;
}

/** Opens the records that a host keeps about itself. */
async function withRecords(
  directory: string,
  use: (log: Tombstones) => Promise<unknown>,
): Promise<void> {
  const storage = new WalStorage({ directory });
  const { deployment } = await inspect(directory);
  const { groups } = await storage.open({ deployment });
  const log = new Tombstones((write) => storage.write([write]));
  const stored = groups.find(({ group }) => group === TOMBSTONE_GROUP);
  if (stored !== undefined) await log.load(storage, stored);
  await use(log).finally(() => storage.close());
}

/**
 * Returns both tools that replace a directory: repair (after causing damage)
 * and force-new-cluster.
 */
function toolsFor(directory: string): readonly (() => Promise<unknown>)[] {
  return [
    () => {
      flip(join(directory, "0000000000000002.wal"), 3);
      return repair(directory);
    },
    () => forceNewCluster(optionsFor(directory)),
  ];
}

/** Returns the folders of replacements in a directory, without their timestamps. */
function foldersIn(directory: string): string[] {
  return readdirSync(directory).flatMap((name) =>
    /^(\w+)-(force|repair)-\w+$/.exec(name)?.[1] ?? []
  ).sort();
}

/**
 * Runs `work`, and calls `onChange` before each rename and each flush of a folder,
 * passing the names without their timestamps.
 */
async function watchChanges(
  work: () => Promise<unknown>,
  onChange: (change: string) => void,
): Promise<void> {
  const paths = new Map<number, fs.PathLike>();
  const { fsync, openSync, renameSync } = fs;
  const short = (path: fs.PathLike) => basename(`${path}`).replace(/-.*/, "");
  Object.assign(fs, {
    openSync: (...args: Parameters<typeof openSync>) => {
      const handle = openSync(...args);
      paths.set(handle, args[0]);
      return handle;
    },
    fsync: (...args: Parameters<typeof fsync>) => {
      if (fs.fstatSync(args[0]).isDirectory()) {
        onChange(`flush ${short(paths.get(args[0]) ?? "")}`);
      }
      fsync(...args);
    },
    renameSync: (from: string, to: string) => {
      onChange(
        basename(from) === basename(to)
          ? `move to ${short(dirname(to))}`
          : `rename to ${short(to)}`,
      );
      renameSync(from, to);
    },
  });
  try {
    await work();
  } finally {
    Object.assign(fs, { fsync, openSync, renameSync });
  }
}

/** Returns the paths that this process has open. */
function openFiles(): string[] {
  return readdirSync("/proc/self/fd").flatMap((handle) => {
    try {
      return [fs.readlinkSync(`/proc/self/fd/${handle}`)];
    } catch {
      // The listing's own handle is closed by now.
      return [];
    }
  });
}

describe("Replacing a directory", () => {
  it("makes each step durable before the next (H51)", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const changes: string[] = [];
      await watchChanges(
        () => forceNewCluster(optionsFor(directory)),
        (change) => {
          if (changes.at(-1) !== change) changes.push(change);
        },
      );
      assertEquals(changes.slice(changes.indexOf("rename to next")), [
        ...["rename to next", "flush log"],
        ...["move to before", "flush before", "flush log"],
        ...["rename to incoming", "flush log"],
        ...["move to log", "flush log", "flush incoming", "flush log"],
      ]);
    }));

  it(
    "closes its files before each rename, and waits for those of other programs",
    requires("linux"),
    async () => {
      const { renameSync } = fs;
      const scanned = new Set<string>();
      const leftOpen: string[] = [];
      const rename = mock.method(
        fs,
        "renameSync",
        (from: string, to: string) => {
          leftOpen.push(
            ...openFiles().filter((it) =>
              `${it}/`.startsWith(`${from}/`) && !from.endsWith(".tmp")
            ),
          );
          if (scanned.delete(from)) return renameSync(from, to);
          scanned.add(from);
          throw new SystemError("EBUSY", from);
        },
      );
      try {
        for (const tool of [0, 1]) {
          await withSite(async (site) => {
            const directory = await madeLog(site);
            await toolsFor(directory)[tool]?.();
            assertEquals(leftOpen, []);
            assertEquals(foldersIn(directory), ["before"]);
          });
        }
      } finally {
        rename.mock.restore();
      }
    },
  );

  it("loses nothing, and starts no member on a mixture, after a kill at any step", () =>
    withSite(async (site) => {
      const original = await madeLog(site);
      const before = fingerprint(original);
      const killed: string[] = [];
      await watchChanges(() => forceNewCluster(optionsFor(original)), () => {
        const name = `killed-${killed.length}`;
        cpSync(original, site.path(name), {
          recursive: true,
          filter: (path) => !basename(path).startsWith("lock-"),
        });
        killed.push(site.path(name));
      });
      const outcomes = new Set<string>();
      for (const directory of killed) {
        const [swapping] = foldersIn(directory)
          .filter((name) => name === "next" || name === "incoming");
        if (swapping !== undefined) {
          await assertRejects(() => openLog(directory), RaftError, "repeat");
          for (const tool of [inspect, planRepair, verify]) {
            await assertRejects(() => tool(directory), ToolError, "repeat");
          }
          await finishReplacement(directory);
        }
        const { deployment } = await inspect(directory);
        outcomes.add(swapping ?? deployment);
        if (deployment === "orders") {
          await forceNewCluster(optionsFor(directory));
        }
        const { groups } = await inspect(directory);
        assertEquals(groups.map(({ id }) => id).slice(0, 2), [7, 7]);
        const [kept = ""] = readdirSync(directory)
          .filter((name) => name.startsWith("before-"));
        assertEquals(fingerprint(join(directory, kept)), before);
      }
      assertEquals([...outcomes], ["orders", "next", "incoming", "orders-2"]);
    }));

  it("touches nothing outside the directory, and no file of another program", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const { ino } = statSync(directory);
      writeFileSync(join(directory, "secret"), "mine");
      mkdirSync(join(directory, "part-force-20261121T115045000"));
      const { mtimeMs } = statSync(site.directory);
      for (const replace of toolsFor(directory)) await replace();
      assertEquals(statSync(site.directory).mtimeMs, mtimeMs);
      assertEquals(statSync(directory).ino, ino);
      assert(existsSync(join(directory, "secret")));
      assertEquals(foldersIn(directory), ["before", "before"]);
    }));

  it("keeps the record that a member's state has diverged", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const settings = { group: 1, recheck: 0 };
      await withRecords(directory, async (log) => {
        const { save } = await log.loadDivergence(settings, false);
        await save({ index: 2, message: "the state was wrong" });
      });
      for (const replace of toolsFor(directory)) {
        await replace();
        await assertRejects(
          () =>
            withRecords(
              directory,
              (log) => log.loadDivergence(settings, false),
            ),
          RaftError,
          "the state was wrong",
        );
      }
    }));

  it("prefers a healthy copy to an equally new one that has diverged", () =>
    withSite(async (site) => {
      const [directory, healthy] = [await madeLog(site), site.path("healthy")];
      cpSync(directory, healthy, { recursive: true });
      await withRecords(directory, async (log) => {
        const settings = { group: 1, recheck: 0 };
        const { save } = await log.loadDivergence(settings, false);
        await save({ index: 2, message: "the state was wrong" });
      });
      const options = { ...optionsFor(directory), others: [healthy] };
      const { groups } = await forceNewCluster(options);
      assertEquals(groups.map(({ from }) => from), [healthy, directory]);
      await withRecords(
        directory,
        (log) => log.loadDivergence({ group: 1, recheck: 0 }, false),
      );
    }));

  it("keeps the storage set of a WorkerHost", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const set = { own: "first", all: ["first", "second"] };
      await withRecords(directory, (log) => log.recordStorages(set));
      for (const replace of toolsFor(directory)) {
        await replace();
        await withRecords(directory, (log) => {
          assertEquals(log.storages, set);
          return Promise.resolve();
        });
      }
    }));

  it("locks the directory before it copies anything", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      await replaceDirectory(directory, "force", async () => {
        await assertRejects(() => openLog(directory), Error, "is using it");
        return { deployment: "orders", write: () => Promise.resolve() };
      });
    }));

  it("replaces the target of a symbolic link and keeps the link", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const link = join(site.directory, "link");
      symlinkSync(directory, link);
      const { kept } = await forceNewCluster(optionsFor(link));
      assert(lstatSync(link).isSymbolicLink());
      assert(kept.startsWith(join(directory, "before-force-")));
      assertEquals((await inspect(link)).deployment, "orders-2");
    }));

  it(
    "changes no owner through a link",
    requires("root"),
    () =>
      withSite(async (site) => {
        const directory = await madeLog(site);
        chownSync(directory, 4242, 0);
        mkdirSync(site.path("other"));
        writeFileSync(site.path("other/secret"), "");
        symlinkSync(site.path("other"), join(directory, "link"));
        copyOwnership(directory, directory);
        assertEquals(statSync(site.path("other/secret")).uid, 0);
      }),
  );

  it(
    "preserves the directory's owner",
    requires("root"),
    () =>
      withSite(async (site) => {
        const directory = await madeLog(site);
        const owner = 4242;
        chownSync(directory, owner, process.getgid?.() ?? 0);
        await forceNewCluster(optionsFor(directory));
        const files = readdirSync(directory).map((name) =>
          join(directory, name)
        );
        for (const path of [directory, ...files]) {
          assertEquals(statSync(path).uid, owner, path);
        }
      }),
  );
});

describe("repair", () => {
  it("fails before it changes the directory if it cannot write the report", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      flip(join(directory, "0000000000000003.wal"), 2_000);
      const before = fingerprint(directory);
      const { writeFileSync } = fs;
      const failing = (path: string) => {
        throw new Error(`Cannot write ${path}`);
      };
      Object.assign(fs, { writeFileSync: failing });
      try {
        await assertRejects(() => repair(directory), Error, ".json");
      } finally {
        Object.assign(fs, { writeFileSync });
      }
      assertEquals(fingerprint(directory), before);
    }));
});

describe("restore", () => {
  const RESTORE = {
    file: "no.backup",
    deployment: "orders-2",
    id: 1,
    members: [{ id: 1, address: "a:1" }],
  };

  it("accepts the root of a volume, whose old data is in a subdirectory", () =>
    withSite(async (site) => {
      for (const name of ["lost+found", "before-restore"]) {
        mkdirSync(site.path(name));
      }
      const run = () => restore({ ...RESTORE, directory: site.directory });
      await assertRejects(run, RangeError, 'Cannot read "no.backup"');
      mkdirSync(site.path("old"));
      await assertRejects(run, ToolError, 'contains "old"');
    }));

  it("rejects a path that refers to a file instead of a directory", () =>
    withSite(async (site) => {
      writeFileSync(site.path("log"), "mine");
      const options = { ...RESTORE, directory: site.path("log") };
      await assertRejects(() => restore(options), ToolError, "it is a file");
    }));
});
