/** Helpers for the tests of the log: a log in memory and a recorded run. */
import { Buffer } from "node:buffer";
import { join, resolve } from "node:path";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type {
  GroupWrite,
  OpenedStorage,
  Storage,
} from "../../../../src/contracts/storage.ts";
import {
  append,
  command,
  commands,
  contents,
  createGroup,
  RICH_CONF,
} from "../../../../src/testing/suites/storage_samples.ts";
import type { InternalWalOptions } from "../../../../storage/wal/options.ts";
import { createWal, type WalStorage } from "../../../../storage/wal/wal.ts";
import type { FakeFileSystem } from "./fake_file_system.ts";

/** The directory of every fake log. On Windows, it starts with a drive. */
export const DIRECTORY: string = resolve("/data");
/** A small segment size, so that a short run fills several segments. */
export const SEGMENT_BYTES = 1024;
export const DEPLOYMENT = "suite";
export const STORAGE_ID: string = "0123456789abcdef".repeat(2);

/** Creates a log on a fake disk. */
export function walOn(
  fileSystem: FakeFileSystem,
  options: Partial<InternalWalOptions> = {},
): WalStorage {
  return createWal({
    directory: DIRECTORY,
    segmentBytes: SEGMENT_BYTES,
    fileSystem,
    storageId: STORAGE_ID,
    ...options,
  });
}

/** Returns the path of a segment. */
export function segmentFile(sequence: number): string {
  return join(DIRECTORY, `${String(sequence).padStart(16, "0")}.wal`);
}

/** Returns the path of the newest segment that contains frames. */
export function activeSegment(fileSystem: FakeFileSystem): string {
  const segments = fileSystem.paths().filter((path) => path.endsWith(".wal"));
  const used = segments.filter((path) => frameAt(fileSystem, path));
  return used.at(-1) ?? segmentFile(1);
}

function frameAt(fileSystem: FakeFileSystem, path: string): boolean {
  return fileSystem.get(path)[HEADER_BYTES] !== 0;
}

/** Length of a segment's header in these tests. */
export const HEADER_BYTES: number = 56 + DEPLOYMENT.length;

/**
 * Opens the log on a disk, returns everything in it and closes it. Rejects if a
 * group is damaged.
 */
export async function inspect(
  fileSystem: FakeFileSystem,
): Promise<{ opened: OpenedStorage; state: unknown }> {
  const storage = walOn(fileSystem);
  const opened = await storage.open({ deployment: DEPLOYMENT });
  try {
    return { opened, state: await contents(storage, opened) };
  } finally {
    await storage.close();
  }
}

/**
 * Batches for three groups, with truncations, hard states, configurations and
 * noops. `largeBytes` is the size of a few commands that are larger than others.
 */
export function recordedBatches(largeBytes?: number): GroupWrite[][] {
  const state = (term: number, vote: number | null, commit: number) => ({
    term,
    vote,
    commit,
  });
  return [
    [createGroup(1)],
    [createGroup(2, 2), append(1, commands(1, 1, 3))],
    [{ group: 2, hardState: state(1, 3, 0), entries: commands(1, 1, 2, 60) }],
    [append(1, commands(1, 4, 8, largeBytes)), append(2, [command(1, 3, 0)])],
    [append(1, commands(2, 5, 6))],
    [createGroup(7), {
      group: 2,
      hardState: state(3, null, 2),
      entries: [{ type: "noop", term: 3, index: 3 }],
      conf: { index: 2, conf: RICH_CONF },
    }],
    [append(7, commands(4, 1, 20, 30))],
    [append(1, [command(3, 2, largeBytes)]), append(7, [command(5, 9, 90)])],
    [{ group: 7, hardState: state(5, 7, 9), entries: [] }],
    [append(2, commands(4, 4, 9, 40)), append(7, commands(5, 10, 12, 100))],
  ];
}

/** A run whose batches were flushed one by one. */
export interface RecordedRun {
  readonly fileSystem: FakeFileSystem;
  /** Contents after 0, 1, 2 … batches. */
  readonly states: readonly unknown[];
  /** The storage, still open. */
  readonly storage: Storage;
}

/** Writes all batches and records the contents after each. */
export async function recordRun(
  fileSystem: FakeFileSystem,
  batches: readonly GroupWrite[][],
): Promise<RecordedRun> {
  const storage = walOn(fileSystem);
  const opened = await storage.open({ deployment: DEPLOYMENT });
  const states = [await contents(storage, opened)];
  for (const batch of batches) {
    await storage.write(batch);
    states.push((await inspect(fileSystem.kill())).state);
  }
  return { fileSystem, states, storage };
}

/** Returns the types of all records in the segments of a disk. */
export function recordTypes(fileSystem: FakeFileSystem): number[] {
  const types: number[] = [];
  for (const path of fileSystem.paths()) {
    if (path.endsWith(".wal")) types.push(...typesIn(fileSystem.get(path)));
  }
  return types;
}

/** Returns the types of all records in a segment. */
export function typesIn(content: Uint8Array): number[] {
  const types: number[] = [];
  const view = new DataView(content.buffer, content.byteOffset);
  const bounds = frameBounds(content);
  for (const [frame, end] of bounds.slice(1).entries()) {
    let at = 32 + (bounds[frame] ?? 0);
    for (; at < end; at += 20 + view.getUint32(at + 4, true)) {
      types.push(view.getUint32(at + 8, true));
    }
  }
  return types;
}

/**
 * Returns the offset of each frame in a segment and the end of the last one.
 */
export function frameBounds(content: Uint8Array): number[] {
  const view = new DataView(content.buffer, content.byteOffset);
  const bounds = [HEADER_BYTES];
  for (let at = HEADER_BYTES; content[at] === 0xb5;) {
    at += 32 + view.getUint32(at + 4, true);
    bounds.push(at);
  }
  return bounds;
}

/**
 * Checks that the log or one of its groups cannot be used, because a file is
 * damaged or missing.
 */
export async function assertCorrupt(
  disk: FakeFileSystem,
  { file, offset }: { readonly file: string; readonly offset?: number },
  message?: string,
): Promise<void> {
  const error = await assertRejects(() => inspect(disk), RaftError);
  assertEquals([error.code, error.file], ["corrupt", file], message);
  if (offset !== undefined) assertEquals(error.offset, offset, message);
}

/** Decodes hexadecimal digits. Ignores white space. */
export function toBytes(hex: string): Uint8Array {
  return new Uint8Array(Buffer.from(hex.replaceAll(/\s/g, ""), "hex"));
}

/** Formats bytes as lines, so that differences are easy to see. */
export function toLines(bytes: Uint8Array): string {
  const hex = Buffer.from(bytes).toString("hex");
  return (hex.match(/.{1,64}/g) ?? []).map((line) => `\n${line}`).join("");
}
