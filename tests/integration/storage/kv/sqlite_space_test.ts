/** Tests how SQLite returns free space to the file system. */
import { describe, it } from "node:test";
import { rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  append,
  command,
  createGroup,
  DEPLOYMENT,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import { isSameBytes } from "../../../../src/util/bytes.ts";
import { KvStorage, type OrderedKv } from "../../../../storage/kv/mod.ts";
import { runtimeDriver } from "../../../../storage/kv/sqlite.ts";
import { mountSmallDisk } from "../../../support/host/small_disks.ts";
import { requires } from "../../../support/requires.ts";
import { inFiles, openSqlite } from "../../../support/storage/kv/engines.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { sleep } from "../../../support/waiting.ts";

const MIB = 1 << 20;

const keyOf = (row: number) => Uint8Array.of(row);
const valueOf = (row: number) => new Uint8Array(MIB).fill(row);
const range = (from: number, to: number) =>
  Array.from({ length: to - from }, (_, at) => from + at);
const mibOf = (directory: string, suffix = "") =>
  statSync(join(directory, `raft.db${suffix}`)).size / MIB;

/** Stores rows of 1 MiB in one commit. */
function fill(kv: OrderedKv, rows: readonly number[]): Promise<void> {
  return kv.commit(
    rows.map((row) => ({ type: "set", key: keyOf(row), value: valueOf(row) })),
  );
}

function remove(kv: OrderedKv, rows: readonly number[]): Promise<void> {
  return kv.commit(rows.map((row) => ({ type: "delete", key: keyOf(row) })));
}

async function checkRows(
  kv: OrderedKv,
  rows: readonly number[],
): Promise<void> {
  for (const row of rows) {
    assert(isSameBytes(await kv.get(keyOf(row)), valueOf(row)), `row ${row}`);
  }
}

describe("the free space of SQLite", () => {
  it("is returned after a compaction, without further writes", async () => {
    const directory = temporaryDirectory();
    const storage = new KvStorage({ open: () => openSqlite(directory) });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1)]);
    const sample = command(1, 1, MIB);
    for (const index of range(1, 81)) {
      await storage.write([append(1, [{ ...sample, index }])]);
    }
    await (await storage.snapshotWriter(1, metaAt(79, 1))).commit();
    assert(mibOf(directory) > 70, `the file has ${mibOf(directory)} MiB`);
    await storage.compact(1, 79);
    for (let turn = 0; mibOf(directory) > 1.2; turn++) {
      assert(turn < 2_000, `the file still has ${mibOf(directory)} MiB`);
      await sleep(5);
    }
    const last = { group: 1, from: 80, through: 80, maxBytes: 1 };
    const [entry] = await storage.read(last);
    assert(entry?.type === "command" && sample.type === "command");
    assert(isSameBytes(entry.data, sample.data), "the entry has changed");
    await storage.close();
  });

  it("is kept for a steady load, and otherwise returned in small steps", async () => {
    const directory = temporaryDirectory();
    const kv = await openSqlite(directory);
    await fill(kv, range(0, 90));
    await remove(kv, range(0, 76));
    assertEquals(mibOf(directory, "-wal"), 16);
    assertEquals(await kv.shrink?.(), false);
    await remove(kv, range(76, 86));
    let steps = 0;
    for (let before = mibOf(directory); await kv.shrink?.();) {
      assert(++steps < 90, "the steps are too small");
      const returned = before - mibOf(directory);
      assert(returned < 1.1, `one step returned ${returned} MiB`);
      before -= returned;
    }
    assert(mibOf(directory) < 4.2, `the file has ${mibOf(directory)} MiB`);
    await remove(kv, [86, 87, 88]);
    assertEquals(await kv.shrink?.(), false);
    await kv.close();
  });

  it("is returned after a crash between two steps, and no row is lost", async () => {
    const data = inFiles(openSqlite);
    const killed = await data.open();
    await fill(killed, range(0, 90));
    await remove(killed, range(0, 86));
    for (const _ of range(0, 2)) assertEquals(await killed.shrink?.(), true);
    await data.crash?.();
    await killed.close();
    const kv = await data.open();
    assertEquals(await kv.shrink?.(), true);
    while (await kv.shrink?.());
    await checkRows(kv, range(86, 90));
    await kv.close();
    await data.dispose?.();
  });

  it("is returned on a full disk", requires("mounts"), async () => {
    const { directory, remove: unmount } = mountSmallDisk(100);
    const kv = await openSqlite(directory);
    try {
      for (const row of range(0, 80)) await fill(kv, [row]);
      await remove(kv, range(0, 76));
      const ballast = new Uint8Array(30 * MIB);
      assertThrows(() => writeFileSync(join(directory, "ballast"), ballast));
      while (await kv.shrink?.());
      assert(mibOf(directory) < 4.2, `the file has ${mibOf(directory)} MiB`);
      await checkRows(kv, range(76, 80));
    } finally {
      await kv.close().finally(unmount);
    }
  });

  it("is not returned once the database has lost its file", async () => {
    const directory = temporaryDirectory();
    const kv = await openSqlite(directory);
    await fill(kv, range(0, 70));
    await remove(kv, range(0, 70));
    rmSync(join(directory, "raft.db"));
    await assertRejects(async () => await kv.shrink?.(), RaftError);
    await kv.close();
  });

  it("stays in a file that another program has created", async () => {
    const directory = temporaryDirectory();
    const database = runtimeDriver()(join(directory, "raft.db"));
    database.exec("PRAGMA journal_mode = WAL");
    database.close();
    const kv = await openSqlite(directory);
    await fill(kv, range(0, 70));
    await remove(kv, range(0, 70));
    assertEquals(await kv.shrink?.(), false);
    await kv.close();
  });
});
