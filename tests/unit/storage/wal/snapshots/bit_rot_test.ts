/** Tests a stored snapshot that is damaged while the log is open (H60). */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../../src/contracts/errors.ts";
import type { Storage } from "../../../../../src/contracts/storage.ts";
import {
  append,
  commands,
  createGroup,
  metaAt,
} from "../../../../../src/testing/suites/storage_samples.ts";
import { FakeFileSystem } from "../../../../support/storage/wal/fake_file_system.ts";
import { makeData, readAll } from "../snapshot_fixtures.ts";
import { DEPLOYMENT, walOn } from "../../../../support/storage/wal/fixtures.ts";
import { openOn } from "../../../../support/storage/wal/steps.ts";

async function store(
  storage: Storage,
  index: number,
  data: Uint8Array,
): Promise<void> {
  const writer = await storage.snapshotWriter(1, metaAt(index, 1));
  await writer.write(data);
  await writer.commit();
}

async function read(storage: Storage): Promise<Uint8Array> {
  const reader = await storage.snapshotReader(1);
  assert(reader !== undefined);
  return await readAll(reader).finally(() => reader.release?.());
}

describe("WalStorage with a damaged snapshot", () => {
  it("replaces it with a new snapshot of the same index", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk);
    await storage.write([createGroup(1), append(1, commands(1, 1, 10))]);
    const data = makeData(6, 1000);
    await store(storage, 6, data);
    await storage.compact(1, 6);
    const path = disk.paths().find((name) => name.endsWith(".snap"));
    assert(path !== undefined);
    const bytes = disk.get(path);
    bytes[bytes.length - 100] = (bytes[bytes.length - 100] ?? 0) ^ 1;
    const error = await assertRejects(() => read(storage), RaftError);
    assertEquals([error.code, error.file], ["corrupt", path]);
    await store(storage, 6, data);
    assertEquals(await read(storage), data);
    // An older snapshot is not used, even if it is intact (H63).
    await store(storage, 5, makeData(5, 10));
    assertEquals(await read(storage), data);
    await storage.close();
    const again = walOn(disk);
    const { groups, repairs } = await again.open({ deployment: DEPLOYMENT });
    assertEquals([groups[0]?.snapshot.index, groups[0]?.firstIndex], [6, 7]);
    assertEquals(repairs, []);
    assertEquals(await read(again), data);
    await again.close();
  });

  it("reports a deleted file as damage, not as a replaced snapshot", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk);
    await storage.write([createGroup(1), append(1, commands(1, 1, 10))]);
    const data = makeData(6, 1000);
    await store(storage, 6, data);
    const path = disk.paths().find((name) => name.endsWith(".snap"));
    assert(path !== undefined);
    disk.remove(path);
    const error = await assertRejects(() => read(storage), RaftError);
    assertEquals([error.code, error.file], ["corrupt", path]);
    await store(storage, 6, data);
    assertEquals(await read(storage), data);
    await storage.close();
  });
});
