/** Tests that an engine works only on the file that it was given (H143). */
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { openDenoKv } from "../../../../storage/kv/deno.ts";
import type { OrderedKv } from "../../../../storage/kv/mod.ts";
import { openSqliteKv, runtimeDriver } from "../../../../storage/kv/sqlite.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

type Open = (path: string) => Promise<OrderedKv>;

const KEY = Uint8Array.of(1);
const openSqlite: Open = (path) => openSqliteKv({ path });

async function inNewFolder(run: () => Promise<void>): Promise<void> {
  const start = process.cwd();
  process.chdir(temporaryDirectory());
  await run().finally(() => process.chdir(start));
}

async function assertRefused(opening: Promise<OrderedKv>): Promise<void> {
  const error = await assertRejects(() => opening, RaftError, "another file");
  assertEquals(error.code, "storageFailed");
}

/** Tries `wrong` on a new database, a closed one, and one that was killed. */
async function checkRefusals(open: Open, wrong: Open): Promise<void> {
  await assertRefused(wrong("raft.db"));
  const kv = await open("raft.db");
  await kv.commit([{ type: "set", key: KEY, value: KEY }]);
  for (const end of ["", "-wal"]) {
    fs.copyFileSync(`raft.db${end}`, `killed.db${end}`);
  }
  await kv.close();
  for (const path of ["raft.db", "killed.db"]) {
    await assertRefused(wrong(path));
    const again = await open(path);
    assertEquals(await again.get(KEY), KEY);
    await again.close();
  }
}

async function openDenoKvWith(name: string, value: string, path: string) {
  process.env[name] = value;
  return await openDenoKv(path).finally(() => delete process.env[name]);
}

describe("an engine that would use another database", () => {
  it("is refused for a driver that ignores its path", async () => {
    for (const other of [":memory:", "", join(temporaryDirectory(), "a.db")]) {
      const driver = () => runtimeDriver()(other);
      await inNewFolder(() =>
        checkRefusals(openSqlite, (path) => openSqliteKv({ path, driver }))
      );
    }
  });

  it("is refused, or uses a plain file, for a special name", async () => {
    const names = [
      ":memory:",
      "file::memory:",
      "file:a.db",
      "file:a?mode=memory",
    ];
    for (
      const open of [openSqlite, ..."Deno" in globalThis ? [openDenoKv] : []]
    ) {
      for (const name of names) {
        await inNewFolder(async () => {
          const opening = open(name);
          const kv = await opening.catch(() => assertRefused(opening));
          if (kv === undefined) return;
          await kv.commit([{ type: "set", key: KEY, value: KEY }]);
          await kv.close();
          const again = await open(join(process.cwd(), name));
          assertEquals(await again.get(KEY), KEY);
          await again.close();
        });
      }
    }
  });

  if (!("Deno" in globalThis)) return;

  it("is refused whatever redirects Deno KV", async () => {
    const variables = { DENO_KV_DB_MODE: "memory", DENO_KV_PATH_PREFIX: "x-" };
    for (const [name, value] of Object.entries(variables)) {
      await inNewFolder(() =>
        checkRefusals(openDenoKv, (path) => openDenoKvWith(name, value, path))
      );
    }
  });

  it("is not suspected for variables that leave the path alone", async () => {
    const variables = { DENO_KV_DB_MODE: "disk", DENO_KV_DEFAULT_PATH: "a.db" };
    for (const [name, value] of Object.entries(variables)) {
      await inNewFolder(async () => {
        await (await openDenoKvWith(name, value, "raft.db")).close();
      });
    }
  });
});
