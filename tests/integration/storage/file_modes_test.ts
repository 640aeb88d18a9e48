/** Data is not encrypted, so other users must not be able to read or write it. */
import { assert, assertEquals } from "@std/assert";
import { chmodSync, readdirSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { adminApp } from "../../../src/admin/mod.ts";
import type { Storage } from "../../../src/contracts/storage.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import {
  BackupDirectory,
  writeBackup,
} from "../../../src/recovery/backup/backup_directory.ts";
import { exportSqlite } from "../../../src/recovery/backup/export_sqlite.ts";
import { fetchBackup } from "../../../src/recovery/backup/fetch_backup.ts";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import { inspect } from "../../../src/recovery/inspect/inspect.ts";
import { repair } from "../../../src/recovery/repair/repair.ts";
import { restore } from "../../../src/recovery/restore/restore.ts";
import { openDatabase } from "../../../src/sqlite/mod.ts";
import { openDenoKv } from "../../../storage/kv/deno.ts";
import { KvStorage } from "../../../storage/kv/kv_storage.ts";
import { openSqliteKv } from "../../../storage/kv/sqlite.ts";
import { WalStorage } from "../../../storage/wal/wal.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { withServer } from "../../support/cli/run.ts";
import { assertMentions } from "../../support/messages.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const STORAGES: Record<string, (path: string) => Storage> = {
  "the write-ahead log": (directory) => new WalStorage({ directory }),
  "SQLite": (path) => new KvStorage({ open: () => openSqliteKv({ path }) }),
  "Deno KV": (path) => new KvStorage({ open: () => openDenoKv(path) }),
};

describe("Only the owner can access the data and the backup", () => {
  for (const [name, createStorage] of Object.entries(STORAGES)) {
    it(`of ${name}`, async () => {
      const root = temporaryDirectory();
      const member = await startMember({
        id: 1,
        members: ["only:1"],
        storage: createStorage(join(root, "data")),
        transport: new MemoryNetwork().transport(),
        machine: new KvMachine(),
      });
      try {
        await member.ready;
        const token = crypto.randomUUID();
        const response = await adminApp(member, { token }).request("/backup", {
          headers: { authorization: `Bearer ${token}` },
        });
        const backup = new Uint8Array(await response.arrayBuffer());
        await withServer((_, reply) => reply.end(backup), async (address) => {
          const file = join(root, "backup");
          await fetchBackup({ url: `http://${address}`, file });
        });
        // A private folder protects its contents.
        const paths = readdirSync(root);
        assert(paths.includes("data") && paths.includes("backup"));
        assertEquals(
          paths.filter((path) => statSync(join(root, path)).mode & 0o077),
          [],
        );
      } finally {
        await member.stop();
      }
    });
  }
});

describe("Whatever the umask, only the owner can access", () => {
  /** Runs `create`, and checks everything but the sockets of the locks. */
  async function checkModes(
    create: (root: string, check: () => void) => Promise<void>,
  ) {
    const root = temporaryDirectory();
    const check = () => {
      const paths = readdirSync(root, { recursive: true, encoding: "utf8" });
      const open = paths.filter((path) => {
        const stats = statSync(join(root, path), { throwIfNoEntry: false });
        return stats && !stats.isSocket() && stats.mode & 0o077;
      });
      assertEquals(open, []);
    };
    const umask = process.umask(0);
    await create(root, check).finally(() => process.umask(umask));
    check();
  }

  const alone = () => ({
    id: 1,
    members: ["only:1"],
    transport: new MemoryNetwork().transport(),
    log: false as const,
  });

  for (const [name, createStorage] of Object.entries(STORAGES)) {
    it(`what a member and the recovery tools create for ${name}`, () =>
      checkModes(async (root, check) => {
        const directory = join(root, "a", "data");
        const storage = createStorage(directory);
        await using member = await startMember({
          ...alone(),
          storage,
          machine: new KvMachine(),
        });
        await member.ready;
        await member.snapshot();
        const backups = new BackupDirectory(join(root, "b", "backups"));
        await backups.write("one", (await member.backup()).chunks());
        check();
        await member.stop();
        const restored = join(root, "c", "data");
        await restore({
          file: join(root, "b", "backups", "one"),
          storage: createStorage(restored),
          deployment: "restored",
          id: 2,
          members: [2, 3].map((id) => ({ id, address: `next:${id}` })),
        });
        check();
        await forceNewCluster({
          directory: restored,
          storageId: (await inspect(restored)).storageId,
          deployment: "forced",
          id: 4,
          address: "next:4",
        });
        if (!name.includes("log")) return;
        rmSync(join(directory, "identity"));
        await repair(directory);
      }));
  }

  it("the files of replicated SQLite, and its export", () =>
    checkModes(async (root, check) => {
      await using db = await openDatabase({
        ...alone(),
        directory: join(root, "data"),
      });
      await db.run("CREATE TABLE t (a)");
      await db.vacuum();
      const backup = join(root, "backup");
      await writeBackup((await db.group.backup()).chunks(), backup);
      const { signal } = new AbortController();
      const file = join(root, "export.db");
      await exportSqlite({
        backup,
        file,
        group: undefined,
        progress: undefined,
        signal,
      });
      check();
    }));
});

describe("A directory that every user can write to is a problem", () => {
  for (const [name, createStorage] of Object.entries(STORAGES)) {
    const storageIn = (directory: string) =>
      createStorage(name.includes("log") ? directory : join(directory, "db"));

    it(`of a member on ${name}, from its start`, async () => {
      const directory = temporaryDirectory();
      chmodSync(directory, 0o777);
      const member = await startMember({
        id: 1,
        members: ["only:1"],
        storage: storageIn(directory),
        transport: new MemoryNetwork().transport(),
        machine: new KvMachine(),
        log: false,
      });
      const found = member.problems()
        .find(({ code }) => code === "directoryWritable");
      await member.stop();
      assertMentions(`${found?.message}`, directory, "777", "chmod");
    });

    it(`of ${name}, for as long as its mode allows that`, async () => {
      const directory = temporaryDirectory();
      const storage = storageIn(directory);
      const { problems } = await storage.open({ deployment: "orders" });
      // Kubernetes sets 2775 for `fsGroup`, and `/tmp` has 1777.
      const reported = [0o700, 0o1777, 0o2775, 0o702, 0o770].filter((mode) => {
        chmodSync(directory, mode);
        return problems?.().length;
      });
      await storage.close();
      assertEquals(reported, [0o1777, 0o702]);
    });
  }
});
