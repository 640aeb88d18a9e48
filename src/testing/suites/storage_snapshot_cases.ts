/**
 * Storage cases about snapshots and compaction.
 *
 * @module
 */
import { joinBytes } from "../../util/bytes.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type { SnapshotReader, Storage } from "../../contracts/storage.ts";
import type { SnapshotMeta } from "../../core/types.ts";
import type { StorageCases } from "./storage_fixture.ts";
import {
  append,
  check,
  checkRejects,
  checkSame,
  command,
  commands,
  createGroup,
  metaAt,
  rejection,
} from "./storage_samples.ts";

const CHUNK_COUNT = 5;
const CHUNK_BYTES = 50_000;
/**
 * Byte ranges of a snapshot's data. Each call of `write` gets one range. Some
 * ranges overlap.
 */
const OVERLAPPING = [
  [0, 70_000],
  [0, 70_000],
  [10_000, 10_100],
  [69_999, 120_000],
  [120_000, 250_000],
  [0, 250_000],
] as const;

export const SNAPSHOT_CASES: StorageCases = {
  async "a snapshot becomes visible as a whole when it is committed, and survives a crash"(
    fixture,
  ) {
    let storage = await fixture.openGroup(10);
    await checkNone(storage, "an empty group has a snapshot");
    const writer = await storage.snapshotWriter(1, metaAt(6, 1));
    for (const chunk of chunks(6)) {
      await writer.write(chunk);
      await checkNone(storage, "an incomplete snapshot is visible");
      chunk.fill(0);
    }
    await writer.commit();
    await checkData(storage, metaAt(6, 1));
    const [again, opened] = await fixture.reopen();
    storage = again;
    await checkData(storage, metaAt(6, 1));
    const [stored] = opened.groups;
    checkSame(stored?.snapshot, metaAt(6, 1), "wrong snapshot of the group");
    checkSame(
      stored?.firstIndex,
      1,
      "the log was compacted without a call of compact",
    );
  },

  async "a purge keeps the snapshot and the entries after it, or is refused"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(4, 1));
    await store(storage, metaAt(6, 1));
    await storage.compact(1, 6);
    await storage.dropOldSnapshots?.(1);
    await storage.purge?.(1).catch((error) => {
      if (!isRaftError(error, "unsupported")) throw error;
    });
    const [again] = await fixture.reopen();
    await checkData(again, metaAt(6, 1));
    const range = { group: 1, from: 7, through: 10, maxBytes: Infinity };
    checkSame(await again.read(range), commands(1, 7, 10), "wrong entries");
  },

  async "an aborted snapshot never becomes visible"(fixture) {
    const storage = await fixture.openGroup(10);
    const writer = await storage.snapshotWriter(1, metaAt(6, 1));
    await writer.write(new Uint8Array(100));
    await writer.abort();
    await writer.abort();
    await checkNone(storage, "an aborted snapshot is visible");
    await rejection(() => writer.commit(), "a commit after abort");
    await store(storage, metaAt(7, 1));
    await checkData(storage, metaAt(7, 1));
  },

  async "an older snapshot never replaces a newer one"(fixture) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(8, 1));
    await store(storage, metaAt(5, 1));
    await checkData(storage, metaAt(8, 1));
    const [, opened] = await fixture.reopen();
    checkSame(
      opened.groups[0]?.snapshot.index,
      8,
      "the older snapshot replaced the newer one",
    );
  },

  async "a snapshot replaces a newer one that was never installed"(fixture) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(200, 2));
    await store(storage, metaAt(180, 3));
    const snapshot = metaAt(180, 3);
    await storage.write([{ group: 1, snapshot, entries: [] }]);
    await checkData(storage, snapshot);
    const [again, opened] = await fixture.reopen();
    checkSame(opened.groups[0]?.snapshot, snapshot, "wrong snapshot");
    await checkData(again, snapshot);
  },

  async "readGroup deletes a snapshot that was never installed"(fixture) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(8, 1));
    await store(storage, metaAt(200, 2));
    const stored = await storage.readGroup(1);
    checkSame(stored?.snapshot, metaAt(8, 1), "wrong snapshot of the group");
    await checkData(storage, metaAt(8, 1));
  },

  async "readGroup keeps a snapshot whose installation is not durable yet"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(200, 2));
    const installed = storage.write([install(metaAt(200, 2))]);
    await storage.readGroup(1);
    await installed;
    const [again] = await fixture.reopen();
    await checkData(again, metaAt(200, 2));
  },

  async "a snapshot replaces one of the same index, which may be damaged"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    const damaged = await storage.snapshotWriter(1, metaAt(8, 1));
    await damaged.write(new Uint8Array(CHUNK_BYTES));
    await damaged.commit();
    await store(storage, metaAt(8, 1));
    await checkData(storage, metaAt(8, 1));
    const [again] = await fixture.reopen();
    await checkData(again, metaAt(8, 1));
  },

  async "compact drops the entries up to an index, which must not be after the snapshot"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    await rejection(
      () => storage.compact(1, 3),
      "a compaction without a snapshot",
    );
    await store(storage, metaAt(8, 1));
    await rejection(
      () => storage.compact(1, 9),
      "a compaction after the snapshot",
    );
    await storage.compact(1, 6);
    await storage.compact(1, 2);
    await checkRejects(
      () => storage.read({ group: 1, from: 6, through: 9, maxBytes: 1e6 }),
      "compacted",
      "a read of a compacted entry",
    );
    const [again, opened] = await fixture.reopen();
    const [stored] = opened.groups;
    checkSame(stored?.firstIndex, 7, "wrong first index");
    checkSame(stored?.prevTerm, 1, "wrong term before the log");
    checkSame(stored?.termRuns, [{ term: 1, firstIndex: 7 }], "wrong terms");
    checkSame(
      await again.read({ group: 1, from: 7, through: 10, maxBytes: 1e6 }),
      commands(1, 7, 10),
      "wrong entries after the compaction",
    );
  },

  async "installing a snapshot that contradicts the log replaces the whole log"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    await rejection(
      () => storage.write([install(metaAt(7, 2))]),
      "an installation without stored data",
    );
    await store(storage, metaAt(7, 2));
    await storage.write([install(metaAt(7, 2))]);
    const [again, opened] = await fixture.reopen();
    const [stored] = opened.groups;
    checkSame(stored?.snapshot, metaAt(7, 2), "wrong snapshot");
    checkSame(stored?.lastIndex, 7, "wrong last index after the installation");
    checkSame(stored?.termRuns, [], "wrong terms after the installation");
    checkSame(stored?.prevTerm, 2, "wrong term before the log");
    await again.write([append(1, [command(3, 8)])]);
  },

  async "installing a snapshot whose last entry is in the log keeps the later entries"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(7, 1));
    await storage.write([install(metaAt(7, 1))]);
    const [, opened] = await fixture.reopen();
    const [stored] = opened.groups;
    checkSame(stored?.firstIndex, 8, "wrong first index");
    checkSame(
      stored?.tail,
      commands(1, 8, 10),
      "wrong log after the installation",
    );
  },

  async "a snapshot beyond the end of the log is ignored on opening until it is installed"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(5, 1));
    await store(storage, metaAt(50, 3));
    await checkData(storage, metaAt(50, 3));
    const [again, opened] = await fixture.reopen();
    const [stored] = opened.groups;
    checkSame(stored?.snapshot, metaAt(5, 1), "wrong snapshot");
    const range = { group: 1, from: 1, through: 10, maxBytes: 1e6 };
    checkSame(await again.read(range), commands(1, 1, 10), "the log changed");
    await checkData(again, metaAt(5, 1));
  },

  async "chunks of a snapshot may be duplicated and overlap, and a chunk after a gap is rejected"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    const data = joined(6);
    const writer = await storage.snapshotWriter(1, metaAt(6, 1));
    checkSame(writer.offset, 0, "a new snapshot has an offset");
    const early = await writer.write(data.subarray(10, 20), 10);
    check(!early, "a chunk was accepted although earlier bytes are missing");
    checkSame(writer.offset, 0, "the rejected chunk changed the offset");
    for (const [from, to] of OVERLAPPING) {
      const taken = await writer.write(data.subarray(from, to), from);
      check(taken, `the chunk at ${from} was not accepted`);
    }
    checkSame(
      writer.offset,
      data.length,
      "wrong length after overlapping chunks",
    );
    await writer.commit();
    await checkData(storage, metaAt(6, 1));
  },

  async "a suspended snapshot resumes at its last byte, even after a crash"(
    fixture,
  ) {
    let storage = await fixture.openGroup(10);
    const data = joined(6);
    const options = { token: "the sender's very bytes" };
    for (const end of [0, 90_000, 90_001, 200_000]) {
      const before = await storage.snapshotWriter(1, metaAt(6, 1), options);
      await before.write(data.subarray(before.offset, end));
      await before.suspend();
      await before.suspend();
      await rejection(() => before.commit(), "a commit after suspend");
      await checkNone(storage, "an incomplete snapshot is visible");
      const after = await storage.snapshotWriter(1, metaAt(6, 1), options);
      checkSame(
        after.offset,
        end,
        "the new writer does not continue at the last byte",
      );
      await after.suspend();
    }
    [storage] = await fixture.reopen();
    const last = await storage.snapshotWriter(1, metaAt(6, 1), options);
    check(last.offset <= 200_000, "more bytes are stored than were written");
    await last.write(data.subarray(last.offset));
    await last.commit();
    await checkData(storage, metaAt(6, 1));
  },

  async "the data of different snapshots is never mixed"(fixture) {
    const storage = await fixture.openGroup(10);
    const others = [
      { meta: metaAt(6, 1), token: "others" },
      { meta: metaAt(7, 1), token: "ours" },
      { meta: metaAt(6, 1), token: undefined },
    ];
    for (const { meta, token } of others) {
      const first = await storage.snapshotWriter(1, metaAt(6, 1), {
        token: "ours",
      });
      await first.write(new Uint8Array(100_000));
      await first.suspend();
      const second = await storage.snapshotWriter(1, meta, { token });
      checkSame(second.offset, 0, "the writer continues another snapshot");
      await second.abort();
    }
    const aborted = await storage.snapshotWriter(1, metaAt(6, 1), {
      token: "ours",
    });
    await aborted.write(new Uint8Array(100_000), aborted.offset);
    await aborted.abort();
    const anew = await storage.snapshotWriter(1, metaAt(6, 1), {
      token: "ours",
    });
    checkSame(anew.offset, 0, "the writer continues an aborted snapshot");
    await anew.abort();
    await store(storage, metaAt(6, 1));
    await checkData(storage, metaAt(6, 1));
  },

  async "an open snapshot can be read until it is released, even if a newer one exists"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(5, 1));
    const reader = await storage.snapshotReader(1);
    await store(storage, metaAt(7, 1));
    await checkReader(reader, metaAt(5, 1));
    reader?.release?.();
    await checkData(storage, metaAt(7, 1));
  },

  async "two snapshots have the same token only if their bytes are equal"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    await store(storage, metaAt(5, 1));
    const first = await storage.snapshotReader(1);
    const again = await storage.snapshotReader(1);
    checkSame(first?.token, again?.token, "the same bytes have two tokens");
    // Two snapshots with the same index can have different bytes.
    await store(storage, metaAt(7, 1), chunks(8));
    const other = await storage.snapshotReader(1);
    await store(storage, metaAt(7, 1));
    const last = await storage.snapshotReader(1);
    const tokens = [first, other, last].map((reader) => reader?.token)
      .filter((token) => token !== undefined);
    check(
      new Set(tokens).size === tokens.length,
      "two snapshots have the same token",
    );
    for (const reader of [first, again, other, last]) {
      reader?.release?.();
      reader?.release?.();
    }
    await checkData(storage, metaAt(7, 1));
  },

  async "a snapshot of a destroyed group never appears in a new group with the same id"(
    fixture,
  ) {
    const storage = await fixture.openGroup(10);
    const begin = () => storage.snapshotWriter(1, metaAt(6, 1), { token: "t" });
    const committed = await begin();
    for (const chunk of chunks(6)) await committed.write(chunk);
    await recreateGroup(storage);
    await rejection(
      () => committed.commit(),
      "a commit to a group that was destroyed and created again",
    );
    await checkNone(storage, "the snapshot of the destroyed group is visible");
    const suspended = await begin();
    for (const chunk of chunks(6)) await suspended.write(chunk);
    await recreateGroup(storage);
    await suspended.suspend().catch(() => {});
    const writer = await begin();
    checkSame(
      writer.offset,
      0,
      "the writer continues a snapshot of the destroyed group",
    );
    for (const chunk of chunks(6)) await writer.write(chunk);
    await writer.commit();
    await checkData(storage, metaAt(6, 1));
  },
};

/** Destroys group 1 and creates it again with the same entries. */
async function recreateGroup(storage: Storage): Promise<void> {
  await storage.destroyGroup(1);
  await storage.write([createGroup(1), append(1, commands(1, 1, 10))]);
}

function install(
  snapshot: SnapshotMeta,
): { group: number; snapshot: SnapshotMeta; entries: [] } {
  return { group: 1, snapshot, entries: [] };
}

/** The data of the snapshot at an index, in chunks. */
function chunks(index: number): Uint8Array[] {
  return Array.from(
    { length: CHUNK_COUNT },
    (_, i) => new Uint8Array(CHUNK_BYTES).fill(index + i),
  );
}

/** The data of the snapshot at an index, in one piece. */
function joined(index: number): Uint8Array {
  return joinBytes(chunks(index));
}

/** Checks that no snapshot is visible. */
async function checkNone(storage: Storage, otherwise: string): Promise<void> {
  checkSame(await storage.snapshotReader(1), undefined, otherwise);
}

async function store(
  storage: Storage,
  meta: SnapshotMeta,
  data: readonly Uint8Array[] = chunks(meta.index),
): Promise<void> {
  const writer = await storage.snapshotWriter(1, meta);
  for (const chunk of data) await writer.write(chunk);
  await writer.commit();
}

/** Checks the metadata and the data of the newest snapshot. */
async function checkData(storage: Storage, meta: SnapshotMeta): Promise<void> {
  const reader = await storage.snapshotReader(1);
  await checkReader(reader, meta);
  reader?.release?.();
}

/**
 * Reads a snapshot from several offsets, and checks its metadata and data.
 */
async function checkReader(
  reader: SnapshotReader | undefined,
  meta: SnapshotMeta,
): Promise<void> {
  check(reader !== undefined, "there is no snapshot");
  checkSame(reader.meta, meta, "wrong snapshot");
  const bytes = CHUNK_COUNT * CHUNK_BYTES;
  checkSame(reader.bytes, bytes, "wrong length of the snapshot");
  for (const offset of [0, 70_001, bytes]) {
    let at = offset;
    for await (const chunk of reader.chunks(offset)) {
      const wrong = chunk.findIndex((byte, position) =>
        byte !== meta.index + Math.floor((at + position) / CHUNK_BYTES)
      );
      check(wrong < 0, `byte ${at + wrong} of the snapshot is wrong`);
      at += chunk.length;
    }
    checkSame(at, bytes, "the snapshot is incomplete");
  }
}
