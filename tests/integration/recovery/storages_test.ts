/** Tests restoring a backup and forcing a new cluster on every kind of storage. */
import fs, {
  cpSync,
  existsSync,
  mkdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
} from "node:fs";
import { writeFile } from "node:fs/promises";
import { describe, it, mock } from "node:test";
import {
  assert,
  assertEquals,
  assertGreater,
  assertRejects,
} from "@std/assert";
import { RaftError, RaftHost, type Storage } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { type ServerMemberOptions, startMember } from "@balsa/raft/member";
import { forceNewClusterFrom, restore, ToolError } from "@balsa/raft/recovery";
import { WalStorage } from "@balsa/raft/storage/wal";
import { databaseStorage } from "../../../src/recovery/files/database_file.ts";
import { dump } from "../../../src/recovery/inspect/dump.ts";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { planRepair, repair } from "../../../src/recovery/repair/repair.ts";
import { verify } from "../../../src/recovery/inspect/verify.ts";
import { present } from "../../support/present.ts";
import {
  addressOf,
  contents,
  fill,
  initialMembers,
  type KvGroup,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";
import { SystemError } from "../../support/storage/wal/fake_file_system.ts";

type Kind = "wal" | "sqlite" | "deno-kv";
type Recovery = ServerMemberOptions<never, never, never, never>["recovery"];
/** Starts the new member on a storage, after a recovery into it. */
type Recover = (open: () => Storage) => Promise<KvGroup>;

const DATABASES = ["sqlite", "deno-kv"] as const;
const KINDS = ["wal", ...DATABASES] as const;
const NEW = {
  id: 4,
  members: [{ id: 4, address: addressOf(4) }],
  deployment: "orders-2",
};
/** Half of them are in a snapshot, and half in the log. */
const KEY_COUNT = 6;
const INTERRUPTED = "a recovery was interrupted";

function pathOf(site: Site, kind: Kind, name: string): string {
  return site.path(kind === "wal" ? name : `${name}/raft.db`);
}

function storageAt(site: Site, kind: Kind, name: string): Storage {
  const path = pathOf(site, kind, name);
  return kind === "wal"
    ? new WalStorage({ directory: path })
    : databaseStorage(kind, path);
}

function start(
  site: Site,
  storage: Storage,
  options: Partial<typeof NEW> & { recovery?: Recovery } = {},
): Promise<KvGroup> {
  return startMember({
    ...NEW,
    ...options,
    storage,
    machine: new KvMachine(),
    transport: site.network.transport(),
    tuning: { tickMs: 10 },
    limits: { timeoutMs: 20_000 },
    log: false,
  });
}

/** Adds `more` keys, stops the member, and returns how many it had. */
async function countKeys(
  starting: Promise<KvGroup>,
  more = 0,
): Promise<number> {
  await using member = await starting;
  await fill(member, "new", more);
  return (await contents(member)).size;
}

/** Leaves a backup, and the data of one of two members in "old". */
async function loseCluster(site: Site, kind: Kind): Promise<void> {
  const old = { deployment: "orders", members: initialMembers(2) };
  const [one, two] = await Promise.all([
    start(site, storageAt(site, kind, "old"), { ...old, id: 1 }),
    start(site, storageAt(site, "wal", "lost"), { ...old, id: 2 }),
  ]);
  await fill(one, "a", KEY_COUNT / 2);
  await one.snapshot();
  await fill(one, "b", KEY_COUNT / 2);
  await writeFile(site.path("backup"), (await one.backup()).chunks());
  await Promise.all([one.stop(), two.stop()]);
}

/** Returns the plan that forces the new cluster from "old". */
async function forcePlan(site: Site, old: Kind) {
  const { storageId } = await inspect(pathOf(site, old, "old"));
  return (storage: Storage) =>
    forceNewClusterFrom({
      from: {
        storage: storageAt(site, old, "old"),
        deployment: "orders",
        storageId,
      },
      storage,
      deployment: NEW.deployment,
      id: NEW.id,
      address: addressOf(NEW.id),
    });
}

/** The ways to recover from code, which a program repeats at each start. */
async function recoveries(
  site: Site,
  old: Kind,
): Promise<Record<string, Recover>> {
  const file = site.path("backup");
  const force = await forcePlan(site, old);
  return {
    option: (open) => start(site, open(), { recovery: { restore: { file } } }),
    async restore(open) {
      await restore({ ...NEW, file, storage: open() });
      return await start(site, open());
    },
    async force(open) {
      await force(open());
      return await start(site, open());
    },
  };
}

class Crash extends Error {}

/**
 * Makes a storage fail before its change with the number `step`, and after that.
 * The contract suites cover crashes within a change.
 */
function crashingAt(step: number, storage: Storage): Storage {
  let count = 0;
  const guard = <T extends object>(target: T, names: readonly string[]): T =>
    new Proxy(target, {
      get(_, name) {
        const value = Reflect.get(target, name);
        if (typeof value !== "function") return value;
        if (!names.includes(String(name))) return value.bind(target);
        return async (...args: unknown[]) => {
          if (count++ >= step) throw new Crash();
          const result = await value.apply(target, args);
          return name === "snapshotWriter"
            ? guard(result, ["write", "commit", "abort"])
            : result;
        };
      },
    });
  return guard(storage, ["write", "destroyGroup", "snapshotWriter"]);
}

describe("A recovery from code", () => {
  for (const [at, old] of KINDS.entries()) {
    const kind = KINDS[(at + 1) % KINDS.length] ?? old;

    it(`copies from ${old} to ${kind}, and only once`, () =>
      withSite(async (site) => {
        await loseCluster(site, old);
        const ways = Object.entries(await recoveries(site, old));
        for (const [name, recover] of ways) {
          const run = (more: number) =>
            countKeys(recover(() => storageAt(site, kind, name)), more);
          assertEquals([await run(2), await run(0)], [8, 8]);
        }
        site.destroy("old");
        const [, force] = present(ways.at(-1));
        await countKeys(force(() => storageAt(site, kind, "force")));
        assert(!existsSync(site.path("old")));
      }));

    it(`survives crashes at every step on ${kind}`, () =>
      withSite(async (site) => {
        await loseCluster(site, old);
        site.copy("old", "original");
        const oldGroup = async () =>
          (await inspect(pathOf(site, old, "old"))).groups[0];
        const before = await oldGroup();
        const { force, option } = await recoveries(site, old);
        for (const [name, recover] of Object.entries({ force, option })) {
          let step = 1;
          for (;; step++) {
            const folder = `${name}-${step}`;
            const path = pathOf(site, kind, folder);
            const storage = () => storageAt(site, kind, folder);
            const run = (open = storage) => countKeys(present(recover)(open));
            const crash = (step: number) =>
              run(() => crashingAt(step, storage())).catch(() => {});
            await crash(step);
            if (!(await inspect(path)).isIncomplete) {
              assertEquals(await countKeys(start(site, storage())), KEY_COUNT);
              break;
            }
            // The second attempt crashes too, while it deletes or writes.
            await crash(1 + step % 3);
            await assertRejects(
              () => start(site, storage()),
              RaftError,
              INTERRUPTED,
            );
            if (kind === "wal") await assertToolsReportInterruption(path);
            assertEquals(await run(), KEY_COUNT);
            assertEquals(await oldGroup(), before);
            // Only one cluster with this name can be forced from a storage.
            site.destroy("old");
            site.copy("original", "old");
          }
          assertGreater(step, 6);
        }
      }));

    it(`retires the old ${old} storage`, () =>
      withSite(async (site) => {
        await loseCluster(site, old);
        const force = await forcePlan(site, old);
        await force(storageAt(site, kind, "new"));
        const options = { id: 1, deployment: "orders" };
        await assertRejects(
          () => start(site, storageAt(site, old, "old"), options),
          RaftError,
          "split brain",
        );
        site.destroy("new");
        await assertRejects(
          () => force(storageAt(site, kind, "new")),
          ToolError,
          "already forced",
        );
        const directory = pathOf(site, old, "old");
        await forceNewCluster({ directory, id: 4, deployment: "orders-3" });
        const third = { deployment: "orders-3" };
        const starting = start(site, storageAt(site, old, "old"), third);
        assertEquals(await countKeys(starting), KEY_COUNT);
      }));
  }

  it("replaces a member that has never heard from another", () =>
    withSite(async (site) => {
      await loseCluster(site, "wal");
      const storage = () => storageAt(site, "sqlite", "new");
      const members = initialMembers(2);
      await (await start(site, storage(), { id: 1, members })).stop();
      const recovery = { restore: { file: site.path("backup") } };
      const starting = start(site, storage(), { recovery });
      assertEquals(await countKeys(starting), KEY_COUNT);
    }));

  it("refuses to force a cluster without a separate old storage", () =>
    withSite(async (site) => {
      const storage = storageAt(site, "sqlite", "new");
      const from = { storage, deployment: "orders", storageId: "0" };
      await assertRejects(
        () => forceNewClusterFrom({ from, storage, deployment: "new", id: 4 }),
        RangeError,
        "must differ",
      );
    }));

  it("refuses to force a cluster from a storage that the plan does not name", () =>
    withSite(async (site) => {
      await loseCluster(site, "wal");
      const force = await forcePlan(site, "wal");
      for (const other of ["lost", undefined]) {
        site.destroy("old");
        if (other !== undefined) site.copy(other, "old");
        await assertRejects(
          () => force(storageAt(site, "wal", "new")),
          ToolError,
          "is meant for storage",
        );
      }
    }));
});

/** Checks `verify` and `repair`, on the log and on a damaged copy of it. */
async function assertToolsReportInterruption(directory: string): Promise<void> {
  const { verdict } = await verify(directory);
  assert(verdict.type === "refused" && verdict.message.includes(INTERRUPTED));
  const damaged = `${directory}-damaged`;
  cpSync(directory, damaged, { recursive: true });
  rmSync(`${damaged}/identity`);
  for (const path of [directory, damaged]) {
    await assertRejects(() => repair(path), ToolError, INTERRUPTED);
  }
}

describe("The tools", () => {
  for (const kind of DATABASES) {
    it(`inspect, dump and replace a ${kind} database, and keep the old one`, () =>
      withSite(async (site) => {
        await loseCluster(site, kind);
        const directory = pathOf(site, kind, "old");
        const before = await inspect(directory);
        assertEquals(before.deployment, "orders");
        const entries = await Array.fromAsync(dump(directory, { group: 1 }));
        assertEquals(entries.at(-1)?.index, before.groups[0]?.lastIndex);
        const options = {
          directory,
          id: 4,
          address: addressOf(4),
          deployment: NEW.deployment,
        };
        await assertRejects(
          () => forceNewCluster({ ...options, others: [site.path("lost")] }),
          ToolError,
        );
        // An earlier attempt was killed.
        await writeFile(`${directory}.part`, "unfinished");
        const { kept } = await forceNewCluster(options);
        assertEquals((await inspect(kept)).groups, before.groups);
        const storage = storageAt(site, kind, "old");
        assertEquals(await countKeys(start(site, storage)), KEY_COUNT);
      }));

    it(`replace a ${kind} database on a file system without hard links`, () =>
      withSite(async (site) => {
        await loseCluster(site, kind);
        const directory = pathOf(site, kind, "old");
        const { groups } = await inspect(directory);
        const link = mock.method(fs, "linkSync", () => {
          throw new SystemError("EPERM", directory);
        });
        const { kept } = await forceNewCluster({
          directory,
          id: NEW.id,
          deployment: NEW.deployment,
        }).finally(() => link.mock.restore());
        assertEquals((await inspect(kept)).groups, groups);
        assertEquals((await inspect(directory)).deployment, NEW.deployment);
      }));

    it(`say what to do with a ${kind} database that they cannot use`, () =>
      withSite(async (site) => {
        await loseCluster(site, kind);
        const path = pathOf(site, kind, "old");
        for (const tool of [verify, planRepair]) {
          await assertRejects(
            () => tool(path),
            RangeError,
            "replace the member",
          );
        }
        await assertRejects(() => inspect(site.path("old")), RangeError, path);
        const old = { id: 1, deployment: "orders", members: initialMembers(2) };
        await using _running = await start(
          site,
          storageAt(site, kind, "old"),
          old,
        );
        const error = await assertRejects(() => inspect(path), RaftError);
        assertEquals(error.code, "locked");
      }));
  }

  for (const kind of KINDS) {
    const restoreTo = (site: Site, name: string, deployment = NEW.deployment) =>
      restore({
        ...NEW,
        deployment,
        file: site.path("backup"),
        storage: storageAt(site, kind, name),
      });

    it(`never restore over the data in a ${kind} storage`, () =>
      withSite(async (site) => {
        await loseCluster(site, kind);
        await restoreTo(site, "new");
        const storage = () => storageAt(site, kind, "new");
        await countKeys(start(site, storage()), 1);
        assert((await restoreTo(site, "new")).isRepeated);
        await assertRejects(
          () => restoreTo(site, "new", "orders-3"),
          ToolError,
          "Cannot overwrite data",
        );
        assertEquals(await countKeys(start(site, storage())), KEY_COUNT + 1);
      }));

    it(`restore a ${kind} storage that no other kind starts empty beside`, () =>
      withSite(async (site) => {
        await loseCluster(site, "wal");
        await restoreTo(site, "new");
        const path = pathOf(site, kind, "new");
        for (const other of KINDS.filter((other) => other !== kind)) {
          const storages = [
            storageAt(site, other, "new"),
            ...other === "wal"
              ? []
              : [databaseStorage(other, site.path("new/b.db"))],
            other === "wal"
              ? new WalStorage({ directory: path })
              : databaseStorage(other, path),
          ];
          for (const storage of storages) {
            const error = await assertRejects(
              () => start(site, storage),
              RaftError,
            );
            // A log cannot be created in place of a file.
            if (other !== "wal") assertEquals(error.code, "identityMismatch");
          }
        }
        assertEquals(
          await countKeys(start(site, storageAt(site, kind, "new"))),
          6,
        );
      }));
  }

  it("force a cluster from all groups of any storage", () =>
    withSite(async (site) => {
      const open = (name: string, deployment: string, id = 1) =>
        RaftHost.start({
          deployment,
          address: addressOf(id),
          storage: storageAt(site, "sqlite", name),
          transport: site.network.transport(),
          tuning: { tickMs: 10 },
          log: false,
        });
      {
        await using old = await open("old", "orders");
        await using lost = await open("lost", "orders", 2);
        for (const group of [1, 2]) {
          const options = { group, members: initialMembers(2) };
          await lost.startGroup({
            ...options,
            id: 2,
            machine: new KvMachine(),
          });
          const machine = new KvMachine();
          await fill(
            await old.startGroup({ ...options, id: 1, machine }),
            "a",
            group,
          );
        }
      }
      const force = await forcePlan(site, "sqlite");
      await force(storageAt(site, "sqlite", "new"));
      await using host = await open("new", NEW.deployment, NEW.id);
      for (const group of [1, 2]) {
        const member = await host.startGroup({
          group,
          machine: new KvMachine(),
        });
        assertEquals([member.id, (await contents(member)).size], [4, group]);
      }
    }));

  it("do not take a repaired log for an interrupted restore", () =>
    withSite(async (site) => {
      await loseCluster(site, "wal");
      const directory = site.path("new");
      const options = { ...NEW, file: site.path("backup"), directory };
      await restore(options);
      await countKeys(start(site, storageAt(site, "wal", "new")), 1);
      const { file } = present((await inspect(directory)).segments[0]);
      const bytes = readFileSync(file);
      bytes[bytes.lastIndexOf("recovery")] = 0;
      await writeFile(file, bytes);
      await repair(directory);
      assertEquals((await inspect(directory)).isIncomplete, false);
      await assertRejects(() => restore(options), ToolError, "move it aside");
    }));

  it("do not open a running Deno KV member through a link", () =>
    withSite(async (site) => {
      await using _running = await start(
        site,
        storageAt(site, "deno-kv", "new"),
      );
      symlinkSync(pathOf(site, "deno-kv", "new"), site.path("link"));
      const storage = databaseStorage("deno-kv", site.path("link"));
      const error = await assertRejects(() => storage.open(NEW), RaftError);
      assertEquals(error.code, "locked");
    }));

  it("explain a database path that is a folder, or below a file", () =>
    withSite(async (site) => {
      await writeFile(site.path("file"), "");
      for (const kind of DATABASES) {
        const open = (name: string) =>
          databaseStorage(kind, site.path(name)).open(NEW);
        await assertRejects(() => open("."), RaftError, "is a folder");
        await assertRejects(() => open("file/raft.db"), RaftError, "is a file");
      }
    }));

  it("leave a copied SQLite storage unchanged if Deno KV opens it", () =>
    withSite(async (site) => {
      await loseCluster(site, "sqlite");
      const bytes = readFileSync(pathOf(site, "sqlite", "old"));
      mkdirSync(site.path("copy"));
      await writeFile(pathOf(site, "sqlite", "copy"), bytes);
      await assertRejects(
        () => start(site, storageAt(site, "deno-kv", "copy")),
        RaftError,
        "it is a sqlite storage",
      );
      assert(bytes.equals(readFileSync(pathOf(site, "sqlite", "copy"))));
    }));
});
