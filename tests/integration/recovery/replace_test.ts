/**
 * Tests the replacement of a directory. After an interruption, the old or the
 * new directory must be complete.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import fs, {
  chownSync,
  existsSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { basename, dirname, join } from "node:path";
import process from "node:process";
import { describe, it, mock } from "node:test";
import { restore, ToolError } from "@balsa/raft/recovery";
import { giveToOwner } from "../../../src/recovery/file_owner.ts";
import {
  forceNewCluster,
  type ForceOptions,
  planForceNewCluster,
} from "../../../src/recovery/force_new_cluster.ts";
import { inspect } from "../../../src/recovery/inspect.ts";
import { planRepair, repair } from "../../../src/recovery/repair.ts";
import { replaceDirectory } from "../../../src/recovery/replace_directory.ts";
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
  const groups = [{ group: 1, id: 7 }, { group: 2, id: 7 }];
  return { directory, groups, deployment: "orders-2" };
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

/** Returns the names of all files that a tool has created next to the log. */
function besides(site: Site): string[] {
  return readdirSync(site.directory).filter((it) => it.startsWith("log."));
}

/**
 * Creates the files that remain if the process is killed between the two
 * renames of a replacement.
 */
async function killedBetween(site: Site): Promise<string> {
  const directory = await madeLog(site);
  const { kept } = await forceNewCluster(optionsFor(directory));
  const timestamp = kept.slice(kept.lastIndexOf("-") + 1);
  renameSync(directory, `${directory}.new-${timestamp}`);
  return kept;
}

/**
 * Runs `work`. Returns all renames in a directory and all flushes of the
 * directory, in order. Timestamps are left out.
 */
async function changesIn(
  directory: string,
  work: () => Promise<unknown>,
): Promise<string[]> {
  const changes: string[] = [];
  const handles = new Set<number>();
  const { fsync, openSync, renameSync } = fs;
  const short = (path: fs.PathLike) => basename(`${path}`).replace(/-.*/, "");
  Object.assign(fs, {
    openSync: (...args: Parameters<typeof openSync>) => {
      const handle = openSync(...args);
      if (args[0] === directory) handles.add(handle);
      else handles.delete(handle);
      return handle;
    },
    fsync: (...args: Parameters<typeof fsync>) => {
      if (handles.has(args[0])) changes.push("flush");
      fsync(...args);
    },
    renameSync: (from: fs.PathLike, to: fs.PathLike) => {
      if (dirname(`${to}`) === directory) {
        changes.push(`${short(from)} to ${short(to)}`);
      }
      renameSync(from, to);
    },
  });
  try {
    await work();
  } finally {
    Object.assign(fs, { fsync, openSync, renameSync });
  }
  return changes;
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
  it("flushes the name of the new directory before it renames the old one (H51)", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const changes = await changesIn(
        site.directory,
        () => forceNewCluster(optionsFor(directory)),
      );
      assertEquals(changes.slice(changes.indexOf("log.part to log.new")), [
        "log.part to log.new",
        "flush",
        "log to log.before",
        "log.new to log",
        "flush",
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
            ...openFiles().filter((it) => it.startsWith(`${from}/`)),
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
            assert(besides(site).some((name) => name.includes(".before-")));
          });
        }
      } finally {
        rename.mock.restore();
      }
    },
  );

  it("can be retried after a crash between its two renames, which other commands report", () =>
    withSite(async (site) => {
      const kept = await killedBetween(site);
      const directory = site.path("log");
      const before = fingerprint(kept);
      const checks = [
        () => inspect(directory),
        () => planForceNewCluster(optionsFor(directory)),
        () => planRepair(directory),
      ];
      for (const check of checks) {
        const refusal = await assertRejects(
          check,
          ToolError,
          "was interrupted",
        );
        assert(refusal.message.includes(kept));
      }
      assert(!existsSync(directory));
      // A start script may create the directory again.
      mkdirSync(directory);
      for (const check of checks) {
        await assertRejects(check, ToolError, "was interrupted");
      }
      const outcome = await forceNewCluster(optionsFor(directory));
      assertEquals(fingerprint(outcome.kept), before);
      const { deployment, groups } = await inspect(directory);
      assertEquals(deployment, "orders-2");
      assertEquals(groups.map(({ id }) => id), [7, 7]);
      assertEquals(besides(site).length, 1);
    }));

  it("prevents a member from starting with an empty directory after a crash between the two renames", () =>
    withSite(async (site) => {
      const kept = await killedBetween(site);
      const directory = site.path("log");
      const before = besides(site);
      const error = await assertRejects(() => openLog(directory), RaftError);
      assertEquals([error.code, error.file], ["corrupt", directory]);
      assert(error.message.includes(kept), error.message);
      assertEquals([existsSync(directory), besides(site)], [false, before]);
      const link = site.path("link");
      symlinkSync(directory, link);
      mkdirSync(directory);
      for (const path of [directory, link]) {
        await assertRejects(() => openLog(path), RaftError, "was interrupted");
      }
      assertEquals(readdirSync(directory), []);
      renameSync(kept, directory);
      await (await openLog(directory)).close();
    }));

  it("refuses to create an empty log if a crash left only the new directory", () =>
    withSite(async (site) => {
      rmSync(await killedBetween(site), { recursive: true });
      const directory = site.path("log");
      const [made = ""] = besides(site);
      const check = () => openLog(directory);
      const error = await assertRejects(check, RaftError, "was interrupted");
      assertEquals([error.code, error.file], ["corrupt", directory]);
      assert(error.message.includes(site.path(made)), error.message);
      assertEquals([existsSync(directory), besides(site)], [false, [made]]);
      mkdirSync(directory);
      await assertRejects(check, RaftError, "was interrupted");
      renameSync(site.path(made), directory);
      assertEquals((await inspect(directory)).deployment, "orders-2");
    }));

  it('uses a name with ".part" for the temporary directory', () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const names: string[] = [];
      await replaceDirectory(directory, "test", () =>
        Promise.resolve({
          deployment: "orders",
          fill: () => {
            names.push(...besides(site));
            return Promise.resolve();
          },
        }));
      assertEquals(names.map((it) => it.replace(/-.*/, "")), ["log.part"]);
    }));

  it("keeps the old directory usable if the new one cannot be renamed", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const before = fingerprint(directory);
      let isEnded = false;
      const failing = replaceDirectory(
        directory,
        "test",
        () =>
          Promise.resolve({
            deployment: "orders",
            fill: () => Promise.resolve(),
            announce: ({ kept }) => {
              mkdirSync(join(kept ?? "", "taken"), { recursive: true });
              return Promise.resolve();
            },
            end: () => {
              isEnded = true;
              return Promise.resolve();
            },
          }),
      );
      await assertRejects(() => failing, Error);
      assert(isEnded);
      assertEquals(fingerprint(directory), before);
      assertEquals(besides(site).map((it) => it.replace(/-.*/, "")), [
        "log.before",
      ]);
      await (await openLog(directory)).close();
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
      await replaceDirectory(directory, "test", async () => {
        await assertRejects(() => openLog(directory), Error, "is using it");
        return { deployment: "orders", fill: () => Promise.resolve() };
      });
    }));

  it("replaces the target of a symbolic link and keeps the link", () =>
    withSite(async (site) => {
      const directory = await madeLog(site);
      const link = join(site.directory, "link");
      symlinkSync(directory, link);
      const { kept } = await forceNewCluster(optionsFor(link));
      assert(lstatSync(link).isSymbolicLink());
      assert(kept.startsWith(`${directory}.before-force-`));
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
        giveToOwner(directory, directory);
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
  it("rejects a path that refers to a file instead of a directory", () =>
    withSite(async (site) => {
      writeFileSync(site.path("log"), "mine");
      const options = {
        file: site.path("no.backup"),
        directory: site.path("log"),
        deployment: "orders-2",
        id: 1,
        members: [{ id: 1, address: "a:1" }],
      };
      await assertRejects(() => restore(options), ToolError, "it is a file");
    }));
});
