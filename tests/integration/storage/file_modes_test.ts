/** Data is not encrypted, so other users must not be able to read its files. */
import { assert, assertEquals } from "@std/assert";
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { adminApp } from "../../../src/admin/mod.ts";
import type { Storage } from "../../../src/contracts/storage.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { startMember } from "../../../src/service/mod.ts";
import { openDenoKv } from "../../../storage/kv/deno.ts";
import { KvStorage } from "../../../storage/kv/kv_storage.ts";
import { openSqliteKv } from "../../../storage/kv/sqlite.ts";
import { fetchBackup } from "../../../storage/tools/fetch_backup.ts";
import { WalStorage } from "../../../storage/wal/wal.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { withServer } from "../../support/cli/run.ts";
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
