/** Tests restoring a backup and forcing a new cluster on every kind of storage. */
import { mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { describe, it } from "node:test";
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
import { databaseStorage } from "../../../src/recovery/database_file.ts";
import { dump } from "../../../src/recovery/dump.ts";
import { forceNewCluster } from "../../../src/recovery/force_new_cluster.ts";
import { inspect } from "../../../src/recovery/inspect.ts";
import { planRepair, repair } from "../../../src/recovery/repair.ts";
import { verify } from "../../../src/recovery/verify.ts";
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

type Kind = "wal" | "sqlite" | "deno-kv";
type Recovery = ServerMemberOptions<never, never, never, never>["recovery"];

const DATABASES = ["sqlite", "deno-kv"] as const;
const KINDS = ["wal", ...DATABASES] as const;
const NEW = {
  id: 4,
  members: [{ id: 4, address: addressOf(4) }],
  deployment: "orders-2",
};
/** Half of them are in a snapshot, and half in the log. */
const KEY_COUNT = 6;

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

/** Starts the new member, adds `more` keys, and returns how many it has. */
async function countKeys(
  site: Site,
  storage: Storage,
  { more = 0, recovery }: { more?: number; recovery?: Recovery } = {},
): Promise<number> {
  const member = await start(site, storage, { recovery });
  try {
    await fill(member, "new", more);
    return (await contents(member)).size;
  } finally {
    await member.stop();
  }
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

/** The two recoveries, as options of `startMember`. */
function recoveries(site: Site, old: Kind): Record<string, () => Recovery> {
  return {
    restore: () => ({ restore: { file: site.path("backup") } }),
    force: () => ({
      forceNewCluster: {
        from: { storage: storageAt(site, old, "old"), deployment: "orders" },
      },
    }),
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

describe("A recovery at the start of a member", () => {
  for (const [at, old] of KINDS.entries()) {
    const kind = KINDS[(at + 1) % KINDS.length] ?? old;

    it(`copies from ${old} to ${kind}, and only once`, () =>
      withSite(async (site) => {
        await loseCluster(site, old);
        for (const [name, options] of Object.entries(recoveries(site, old))) {
          const run = (more: number) =>
            countKeys(site, storageAt(site, kind, name), {
              more,
              recovery: options(),
            });
          assertEquals([await run(2), await run(0)], [8, 8]);
        }
      }));

    it(`survives crashes at every step on ${kind}`, () =>
      withSite(async (site) => {
        await loseCluster(site, old);
        const before = (await inspect(pathOf(site, old, "old"))).groups;
        for (const [name, options] of Object.entries(recoveries(site, old))) {
          let step = 1;
          for (;; step++) {
            const folder = `${name}-${step}`;
            const storage = () => storageAt(site, kind, folder);
            const crash = (step: number) =>
              countKeys(site, crashingAt(step, storage()), {
                recovery: options(),
              }).catch(() => {});
            await crash(step);
            if (!(await inspect(pathOf(site, kind, folder))).isIncomplete) {
              assertEquals(await countKeys(site, storage()), KEY_COUNT);
              break;
            }
            // The second attempt crashes too, while it deletes or writes.
            await crash(1 + step % 3);
            await assertRejects(
              () => start(site, storage()),
              RaftError,
              "a recovery was interrupted",
            );
            const recovery = options();
            assertEquals(
              await countKeys(site, storage(), { recovery }),
              KEY_COUNT,
            );
          }
          assertGreater(step, 6);
        }
        assertEquals((await inspect(pathOf(site, old, "old"))).groups, before);
      }));
  }

  it("replaces a member that has never heard from another", () =>
    withSite(async (site) => {
      await loseCluster(site, "wal");
      const storage = () => storageAt(site, "sqlite", "new");
      const members = initialMembers(2);
      await (await start(site, storage(), { id: 1, members })).stop();
      const recovery = { restore: { file: site.path("backup") } };
      assertEquals(await countKeys(site, storage(), { recovery }), KEY_COUNT);
    }));

  it("refuses to force a cluster without a separate old storage", () =>
    withSite(async (site) => {
      const storage = storageAt(site, "sqlite", "new");
      const from = { storage, deployment: "orders" };
      for (const forceNewCluster of [{}, { storageId: "0" }, { from }]) {
        const options = { recovery: { forceNewCluster } };
        await assertRejects(
          () => start(site, storage, options),
          RangeError,
          "`from`",
        );
      }
    }));

  it("refuses to force a cluster from an empty storage", () =>
    withSite(async (site) => {
      const recovery = recoveries(site, "sqlite")["force"]?.();
      await assertRejects(
        () => start(site, storageAt(site, "wal", "new"), { recovery }),
        ToolError,
        "is empty",
      );
    }));
});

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
          groups: [{ group: 1, id: 4, address: addressOf(4) }],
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
        assertEquals(await countKeys(site, storage), KEY_COUNT);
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
        await countKeys(site, storage(), { more: 1 });
        for (const deployment of [NEW.deployment, "orders-3"]) {
          await assertRejects(
            () => restoreTo(site, "new", deployment),
            ToolError,
            "move it aside",
          );
        }
        assertEquals(await countKeys(site, storage()), KEY_COUNT + 1);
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
        assertEquals(await countKeys(site, storageAt(site, kind, "new")), 6);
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
      await forceNewClusterFrom({
        from: {
          storage: storageAt(site, "sqlite", "old"),
          deployment: "orders",
        },
        storage: storageAt(site, "sqlite", "new"),
        deployment: NEW.deployment,
        id: 4,
      });
      await using host = await open("new", NEW.deployment);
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
      await countKeys(site, storageAt(site, "wal", "new"), { more: 1 });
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
