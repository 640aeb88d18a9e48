/** Tests that the engines notice a lost journal, and nothing else (H144). */
import { createHash } from "node:crypto";
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, RaftError } from "../../../../src/contracts/errors.ts";
import { openDenoKv } from "../../../../storage/kv/deno.ts";
import type { OrderedKv } from "../../../../storage/kv/mod.ts";
import { openSqliteKv, runtimeDriver } from "../../../../storage/kv/sqlite.ts";
import { assertMentions } from "../../../support/messages.ts";
import { drawFrom } from "../../../support/random.ts";
import { beforeSqlCalls } from "../../../support/storage/kv/sql_calls.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const ENGINES = {
  "sqlite": (path: string) => openSqliteKv({ path }),
  ..."Deno" in globalThis && { "deno-kv": openDenoKv },
};
const COUNT = Uint8Array.of(255);

/** The files that a killed process leaves, and the commits that it has resolved. */
interface Image {
  readonly file: Uint8Array;
  readonly journal: Uint8Array | undefined;
  readonly count: number;
}

const read = (path: string) =>
  fs.existsSync(path) ? fs.readFileSync(path) : undefined;
const newPath = () => join(temporaryDirectory(), "raft.db");

function capture(path: string, count: number): Image {
  const file = read(path) ?? new Uint8Array();
  return { file, journal: read(`${path}-wal`), count };
}

function digest({ file, journal }: Image): string {
  const hash = createHash("md5").update(file);
  return hash.update(journal ?? "none").digest("hex");
}

function place({ file, journal }: Image): string {
  const path = newPath();
  fs.writeFileSync(path, file);
  if (journal !== undefined) fs.writeFileSync(`${path}-wal`, journal);
  return path;
}

/** Stores `count`, and rewrites about `pages` pages. */
function write(kv: OrderedKv, count: number, pages = 0): Promise<void> {
  const value = new Uint8Array(4_000).fill(count);
  const rows = Array.from({ length: pages }, (_, at) => ({
    type: "set" as const,
    key: Uint8Array.of(at),
    value,
  }));
  const total = Uint8Array.of(count);
  return kv.commit([...rows, { type: "set", key: COUNT, value: total }]);
}

function openOn(platform: string, open: () => Promise<OrderedKv>) {
  const real = process.platform;
  Object.defineProperty(process, "platform", { value: platform });
  return open().finally(() =>
    Object.defineProperty(process, "platform", { value: real })
  );
}

/** Does what the `sqlite3` shell does. */
function runSql(path: string, sql: string): void {
  const database = runtimeDriver()(path);
  database.exec(sql);
  database.close();
}

for (const [kind, open] of Object.entries(ENGINES)) {
  /** Returns the number of commits that a restart finds. */
  const restart = async (path: string) => {
    const kv = await open(path);
    const [count = 0] = await kv.get(COUNT) ?? [];
    await kv.close();
    return count;
  };

  const leaveKilled = async (path: string, counts: number[], pages = 0) => {
    const kv = await open(path);
    for (const count of counts) await write(kv, count, pages);
    const image = capture(path, counts.at(-1) ?? 0);
    await kv.close();
    return image;
  };

  /** Returns true if the image was refused without its journal. */
  const checkLoss = async (image: Image, journal: Uint8Array | undefined) => {
    const path = place({ ...image, journal });
    const found = await restart(path).catch((error) => error);
    if (typeof found === "number") {
      assert(found >= image.count, `found ${found} of ${image.count} commits`);
      return false;
    }
    assert(isRaftError(found, "corrupt"), found);
    assertMentions(found.message, `${path}-wal`);
    await assertRejects(() => open(path), RaftError, "-wal");
    assertEquals(digest(capture(path, 0)), digest({ ...image, journal }));
    fs.writeFileSync(`${path}-wal`, image.journal ?? "");
    assert(await restart(path) >= image.count);
    return true;
  };

  const checkMerged = async (image: Image) => {
    assert(await restart(place(image)) >= image.count);
    const path = place(image);
    runSql(path, "SELECT * FROM sqlite_schema");
    // Only the main file moves on, so nothing beside it can vouch for it.
    const merged = { ...capture(path, 0), journal: undefined };
    assert(await restart(place(merged)) >= image.count);
  };

  describe(`the journal of ${kind}`, () => {
    it("may be merged but not lost, after a kill between any two calls", async () => {
      const path = newPath();
      const images = new Map<string, Image>();
      let count = 0;
      const record = () => {
        const image = capture(path, count);
        images.set(`${count} ${digest(image)}`, image);
      };
      const restore = beforeSqlCalls(record);
      try {
        for (const _ of ["new", "existing"]) {
          const kv = await open(path);
          for (const step of [1, 2, 3]) {
            if (step === 3) await kv.purge?.();
            await write(kv, count + 1);
            count++;
            record();
          }
          await kv.close();
          record();
        }
      } finally {
        restore();
      }
      let refusals = 0;
      for (const image of images.values()) {
        await checkMerged(image);
        if (image.count === 0) continue;
        refusals += Number(await checkLoss(image, undefined));
        await checkLoss(image, new Uint8Array());
      }
      assert(refusals >= 4, `${refusals} of ${images.size} were refused`);
    });

    for (
      const platform of kind === "sqlite" ? ["linux"] : ["linux", "darwin"]
    ) {
      it(`is missed after any number of checkpoints on ${platform}`, async () => {
        const [path, draw] = [newPath(), drawFrom(1)];
        const kv = await openOn(platform, () => open(path));
        const salts = new Set<string>();
        for (let count = 1; salts.size < 4; count++) {
          assert(count < 100, "the journal never restarts");
          await write(kv, count, 100 + draw(50));
          const image = capture(path, count);
          const salt = `${image.journal?.subarray(16, 24).join()}`;
          await checkLoss(image, undefined);
          if (!salts.has(salt)) await checkMerged(image);
          salts.add(salt);
        }
        await kv.close();
      });
    }

    if (kind === "deno-kv") {
      it("is flushed by Deno itself, only on macOS (H129)", async () => {
        const mac = await openOn("darwin", () => open(newPath()));
        const linux = await openOn("linux", () => open(newPath()));
        const { fdatasync } = fs;
        const fail = (_: number, done: (error: Error) => void) =>
          setTimeout(() => done(new Error("no full flush")));
        Object.assign(fs, { fdatasync: fail });
        try {
          await write(linux, 1);
          await assertRejects(() => write(mac, 1), RaftError, "no full flush");
        } finally {
          Object.assign(fs, { fdatasync });
        }
        await assertRejects(() => write(mac, 2), RaftError, "no full flush");
        await Promise.all([mac.close(), linux.close()]);
      });

      it("is never merged by Deno KV's own checkpoint on macOS (H129)", async () => {
        const path = newPath();
        const kv = await openOn("darwin", () => open(path));
        await write(kv, 1);
        // The first SQLite call after a commit shows what the engine has left.
        const before = fs.readFileSync(path);
        let isUnchanged: boolean | undefined;
        const restore = beforeSqlCalls(() => {
          isUnchanged ??= before.equals(fs.readFileSync(path));
        });
        try {
          for (let count = 2; isUnchanged === undefined; count++) {
            assert(count < 100, "the journal is never merged");
            await write(kv, count, 150);
          }
        } finally {
          restore();
        }
        await kv.close();
        assert(isUnchanged);
      });
    }

    it("cannot be replaced by an older one", async () => {
      const path = newPath();
      const { journal } = await leaveKilled(path, [1, 2]);
      assert(await checkLoss(await leaveKilled(path, [3, 4]), journal));
    });

    it("is missed again once another program has stopped reading", async () => {
      const path = newPath();
      const kv = await open(path);
      const other = runtimeDriver()(path);
      other.exec("BEGIN; SELECT * FROM sqlite_schema");
      await write(kv, 1);
      other.exec("COMMIT");
      await write(kv, 2);
      await write(kv, 3);
      assert(await checkLoss(capture(path, 3), undefined));
      other.exec("PRAGMA wal_checkpoint(TRUNCATE)");
      await write(kv, 4);
      await write(kv, 5);
      assert(await checkLoss(capture(path, 5), undefined));
      other.close();
      await kv.close();
    });

    it("is not needed after VACUUM, or once the operator gives it up", async () => {
      const image = await leaveKilled(newPath(), [1, 2, 3]);
      const [path, copy] = [place(image), newPath()];
      runSql(path, `VACUUM INTO '${copy}'`);
      runSql(path, "VACUUM");
      assertEquals([await restart(path), await restart(copy)], [3, 3]);
      const alone = place({ ...image, journal: undefined });
      runSql(alone, "PRAGMA user_version = 0");
      assertEquals(await restart(alone), 1);
      assert(await checkLoss(await leaveKilled(alone, [2, 3]), undefined));
    });
  });
}
