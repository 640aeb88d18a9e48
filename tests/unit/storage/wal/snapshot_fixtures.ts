/** Helpers for the tests of the snapshot store. */
import { join } from "node:path";
import { assertEquals } from "@std/assert";
import type {
  StoredSnapshotFile,
  WholeSnapshotFile,
} from "../../../../storage/wal/snapshots/snapshot_file.ts";
import { SnapshotStore } from "../../../../storage/wal/snapshots/store.ts";
import type {
  SnapshotReader,
  SnapshotWriter,
} from "../../../../src/contracts/storage.ts";
import type { SnapshotMeta } from "../../../../src/core/types.ts";
import { RICH_CONF } from "../../../../src/testing/suites/storage_samples.ts";
import type { FakeFileSystem } from "../../../support/storage/wal/fake_file_system.ts";
import {
  DEPLOYMENT,
  DIRECTORY,
  STORAGE_ID,
} from "../../../support/storage/wal/fixtures.ts";

/** Creates a snapshot store on a fake disk without opening it. */
export function storeOn(
  fileSystem: FakeFileSystem,
  options: { readonly retain?: number; readonly storageId?: string } = {},
): SnapshotStore {
  const { storageId = STORAGE_ID, retain } = options;
  const identity = { deployment: DEPLOYMENT, storageId };
  return new SnapshotStore({
    fileSystem,
    directory: DIRECTORY,
    identity,
    retain,
  });
}

/** Opens a snapshot store. Returns the store and the snapshots on the disk. */
export async function openOn(
  fileSystem: FakeFileSystem,
): Promise<
  { store: SnapshotStore; found: Map<number, readonly StoredSnapshotFile[]> }
> {
  const store = storeOn(fileSystem);
  return { store, found: await store.open() };
}

/** Snapshot metadata with every field set (H69). */
export function richMeta(index: number, term = 2): SnapshotMeta {
  return { index, term, conf: RICH_CONF };
}

/** Returns pseudorandom data that differs for every seed. */
export function makeData(seed: number, bytes: number): Uint8Array {
  const data = new Uint8Array(bytes);
  let state = seed + 1;
  for (let i = 0; i < bytes; i++) {
    state = Math.imul(state, 0x9e3779b1) + 0x7f4a7c15 | 0;
    data[i] = state >>> 24;
  }
  return data;
}

/** Stores a snapshot in the given chunks. */
export async function storeSnapshot(
  store: SnapshotStore,
  group: number,
  meta: SnapshotMeta,
  chunks: readonly Uint8Array[],
): Promise<WholeSnapshotFile> {
  const writer = await store.writer(group, meta);
  await writeAll(writer, chunks);
  await writer.commit();
  return wholeAt(store, group, meta.index);
}

export async function writeAll(
  writer: SnapshotWriter,
  chunks: readonly Uint8Array[],
): Promise<void> {
  for (const chunk of chunks) assertEquals(await writer.write(chunk), true);
}

/** Returns the snapshot file at `index`. Throws if there is no valid one. */
export function wholeAt(
  store: SnapshotStore,
  group: number,
  index: number,
): WholeSnapshotFile {
  for (const file of store.files(group)) {
    if (file.state === "whole" && file.meta.index === index) return file;
  }
  throw new Error(`Group ${group} has no valid snapshot at ${index}`);
}

/** Reads all data from an offset on. */
export async function readAll(
  reader: SnapshotReader,
  from = 0,
): Promise<Uint8Array> {
  const data = new Uint8Array(reader.bytes - from);
  let at = 0;
  for await (const chunk of reader.chunks(from)) {
    data.set(chunk, at);
    at += chunk.length;
  }
  assertEquals(at, data.length, "the data is incomplete");
  return data;
}

/** Reads the data of a stored file. */
export function readContents(
  store: SnapshotStore,
  file: WholeSnapshotFile,
): Promise<Uint8Array> {
  const reader = store.reader(file);
  return readAll(reader).finally(() => reader.release?.());
}

/** Returns the path of a file in a group's directory. */
export function snapshotPath(group: number, name: string): string {
  return join(DIRECTORY, "snapshots", `${group}`, name);
}

/** Returns the indexes of the stored snapshots, newest first. */
export function storedIndexes(store: SnapshotStore, group: number): number[] {
  return store.files(group).map((file) =>
    file.state === "whole" ? file.meta.index : file.index
  );
}
