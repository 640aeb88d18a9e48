/** Counts the bytes that a purge of many groups writes to their shared storage. */
import { assert, assertEquals, assertLess } from "@std/assert";
import { Buffer } from "node:buffer";
import { statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { defineMachine, RaftHost, Table } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import { KvStorage, openSqliteKv } from "@balsa/raft/storage/kv";
import { MemoryNetwork } from "@balsa/raft/testing";
import { getRequestListener } from "@hono/node-server";
import * as z from "zod";
import type { Storage } from "../../../src/contracts/storage.ts";
import type { AnyGroup } from "../../../src/host/raft_group.ts";
import { TOKEN } from "../../support/admin/cluster.ts";
import { balsa, withServer } from "../../support/cli/run.ts";
import { filesWith } from "../../support/file_search.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { FakeFileSystem } from "../../support/storage/wal/fake_file_system.ts";
import { walOn } from "../../support/storage/wal/fixtures.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

/** More than `balsa purge` handles at a time. */
const TENANTS = 40;
const TENANT_BYTES = 20_000;

const newMachine = defineMachine({
  state: { rows: new Table<string, string>() },
  commands: {
    set: {
      input: z.string(),
      run: ({ rows }, value) => void rows.set("row", value),
    },
  },
});

interface Measured {
  readonly storage: Storage;
  readonly hasSecret: () => boolean;
}

const STORAGES: Record<string, (wrote: (bytes: number) => void) => Measured> = {
  "the write-ahead log": (wrote) => {
    const disk = new FakeFileSystem();
    disk.onOperation = ({ bytes = 0 }) => wrote(bytes);
    const hasSecret = () => {
      const left = disk.crash();
      return left.paths().some((it) =>
        Buffer.from(left.get(it)).includes("secret")
      );
    };
    return { storage: walOn(disk, { segmentBytes: 128 << 10 }), hasSecret };
  },
  SQLite: (wrote) => {
    const root = temporaryDirectory();
    const path = join(root, "db");
    const open = async () => {
      const kv = await openSqliteKv({ path });
      const vacuum = kv.purge?.bind(kv);
      // `VACUUM` writes the whole file.
      kv.purge = async () => {
        await vacuum?.();
        wrote(statSync(path).size);
      };
      return kv;
    };
    const hasSecret = () => filesWith(root, "secret").length > 0;
    return { storage: new KvStorage({ open }), hasSecret };
  },
};

type Purge = (host: RaftHost, groups: readonly AnyGroup[]) => Promise<unknown>;

const WAYS: Record<string, Purge> = {
  "balsa purge": (host) => {
    const token = join(temporaryDirectory(), "token");
    writeFileSync(token, TOKEN);
    const { fetch } = adminApp(host, { token: TOKEN });
    const options = { overrideGlobalObjects: false };
    return withServer(getRequestListener(fetch, options), async (at) => {
      const ran = await balsa("purge", "--endpoint", at, "--token-file", token);
      assertEquals(ran.code, 0, ran.err);
      assertEquals(ran.out.split("\n").length, TENANTS + 1);
    });
  },
  "a loop for each step": async (_, groups) => {
    for (const step of ["prepare", "finish"] as const) {
      for (const group of groups) await group.purge({ step });
    }
  },
  "concurrent calls": (_, groups) =>
    Promise.all(groups.map((group) => group.purge())),
};

for (const [name, measure] of Object.entries(STORAGES)) {
  describe(`A purge of many groups on ${name}`, () => {
    for (const [way, purge] of Object.entries(WAYS)) {
      const test = async () => {
        let written = 0;
        const { hasSecret, storage } = measure((bytes) => written += bytes);
        const host = await RaftHost.start({
          deployment: "purge",
          address: "h:1",
          storage,
          transport: new MemoryNetwork().transport(),
          log: false,
        });
        try {
          const catalog = await startCatalog(host, {
            members: [host.address],
            limits: { timeoutMs: 60_000 },
            newMachine,
          });
          const groups = await Promise.all(
            Array.from({ length: TENANTS }, async (_, i) => {
              const group = await catalog.create(`tenant-${i}`);
              await group.commands.set("secret");
              await group.snapshot();
              await group.commands.set("x".repeat(TENANT_BYTES));
              return group;
            }),
          );
          assert(hasSecret());
          written = 0;
          await purge(host, groups);
          assertEquals(hasSecret(), false);
          assertLess(written, 2.5 * TENANTS * TENANT_BYTES);
        } finally {
          await host.stop();
        }
      };
      it(`writes the data about once with ${way}`, () =>
        withVirtualTime(test, { realIo: true }));
    }
  });
}
