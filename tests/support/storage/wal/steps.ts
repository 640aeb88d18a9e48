/** Helpers for the tests of compaction and snapshots. */
import { setImmediate } from "node:timers";
import type { Storage } from "../../../../src/contracts/storage.ts";
import type { SnapshotMeta } from "../../../../src/core/types.ts";
import {
  append,
  commands,
  createGroup,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import type { WalStorage } from "../../../../storage/wal/mod.ts";
import type { InternalWalOptions } from "../../../../storage/wal/options.ts";
import { FakeFileSystem } from "./fake_file_system.ts";
import { DEPLOYMENT, walOn } from "./fixtures.ts";

/** Size of an entry's data. */
export const ENTRY_BYTES = 200;

/** Waits until all pending work is done. */
export async function waitForIdle(): Promise<void> {
  for (let i = 0; i < 50; i++) {
    await new Promise<void>((resolve) => setImmediate(resolve));
  }
}

/** Opens a log on a fake disk. */
export async function openOn(
  disk: FakeFileSystem,
  options: Partial<InternalWalOptions> = {},
): Promise<WalStorage> {
  const storage = walOn(disk, options);
  await storage.open({ deployment: DEPLOYMENT });
  return storage;
}

/**
 * Creates a log on an empty disk.
 *
 * @param groups Number of groups.
 * @param entries Number of entries in group 1.
 */
export async function newLog(
  { entries = 0, groups = 1, ...options }:
    & { readonly entries?: number; readonly groups?: number }
    & Partial<InternalWalOptions> = {},
): Promise<{ readonly disk: FakeFileSystem; readonly storage: WalStorage }> {
  const disk = new FakeFileSystem();
  const storage = await openOn(disk, options);
  const ids = Array.from({ length: groups }, (_, at) => at + 1);
  await storage.write(ids.map((group) => createGroup(group)));
  await fill(storage, 1, 1, entries);
  return { disk, storage };
}

/** Writes entries one by one. */
export async function fill(
  storage: Storage,
  group: number,
  from: number,
  through: number,
): Promise<void> {
  for (const entry of commands(1, from, through, ENTRY_BYTES)) {
    await storage.write([append(group, [entry])]);
  }
}

export async function takeSnapshot(
  storage: Storage,
  group: number,
  meta: SnapshotMeta,
): Promise<void> {
  const writer = await storage.snapshotWriter(group, meta);
  await writer.write(new Uint8Array(100).fill(meta.index));
  await writer.commit();
}

/** Stores a snapshot and drops the entries that it contains. */
export async function dropThrough(
  storage: Storage,
  group: number,
  index: number,
): Promise<void> {
  await takeSnapshot(storage, group, metaAt(index, 1));
  await storage.compact(group, index);
}
