/** Tests the format byte for byte. Any change needs a new format version. */
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { GroupWrite } from "../../../../src/contracts/storage.ts";
import { crc32 } from "node:zlib";
import {
  append,
  command,
  createGroup,
} from "../../../../src/testing/suites/storage_samples.ts";
import { FakeFileSystem } from "../../../support/storage/wal/fake_file_system.ts";
import {
  DIRECTORY,
  HEADER_BYTES,
  inspect,
  segmentFile,
  toBytes,
  toLines,
} from "../../../support/storage/wal/fixtures.ts";
import { openOn } from "../../../support/storage/wal/steps.ts";

const IDENTITY = `
42414c534157414c010000001cadec9d0123456789abcdef0123456789abcdef
00000000000000000000000000000000050000007375697465ab2f5307`;

const SEGMENT = `
42414c534157414c010000001cadec9d0123456789abcdef0123456789abcdef
010000000000000000100000000000000500000073756974653b81ff44b54c4f
4778000000a1a7d769000000000100000000000000010000008375413a8948f9
122800000001000000010000000000000003000000000000008300008b810180
808080f4808182016d31302e302e302e313a393030300080806170a3ed280000
0001000000000000000001000001000000000000008300008b810180808080f4
808182016d31302e302e302e313a39303030008080b54c4f47e20000003176e0
288375413a02000000000000000100000061889424ccfb366821000000030000
0001000000000000000100000000000000010000000000000002000000020000
00000103000000010203e8a9b4e4310000000300000001000000000000000200
000000000000030000000000000001000000031800000082646175746f81836a
6164644c6561726e65720463643a34ae62c58119000000020000000100000000
0000000000000002000000030000000000000001000000000000000149ef7009
2700000004000000010000000000000003000000000000008b82010281038104
81058102f5810681820163613a31078104818201623066b54c4f472d00000007
490b7e61889424030000000000000001000000f71f4f9ff1ee27261900000002
0000000100000000000000050000000000000000000000000000000200000000
00000000b54c4f472d000000651fd2d6f71f4f9f040000000000000001000000
280af6355c7c0676190000000300000001000000000000000500000000000000
0200000000000000010000000100000000b54c4f471400000065f0bb5e280af6
35050000000000000001000000c3a4f2b6c460ac720000000007000000000000
0000010000b54c4f470000000000000000c3a4f2b60600000000000000030000
003b123986`;

const SHUTDOWN_MARKER = `
42414c5341454e4401000000efd98bac0123456789abcdef0123456789abcdef
0100000000000000c50200000000000006000000000000003b123986cc9f073c`;

const INDEX = `
42414c5341494458010000007eeaa06fa17c6da1000000000000000000000000
d5f53c610000000003000000000000003d000000000000005101000000000000
010000003c00000001000000000000008948f912280000000100000001000000
0000000003000000000000008300008b810180808080f4808182016d31302e30
2e302e313a393030300080800300000001000000010000000000000002000000
000000000100000000000000b9000000000000004b00000093e6155502000000
2d0000000200000000000000cd511ce219000000020000000100000000000000
02000000000000000300000000000000000000000000000001678547b7`;

const SEGMENT_BYTES = 4096;

/** Batches with every kind of record. */
const BATCHES: readonly GroupWrite[][] = [
  [createGroup(1, 3), createGroup(2 ** 40)],
  [{
    group: 1,
    hardState: { term: 2 ** 33, vote: 3, commit: 1 },
    entries: [
      { type: "noop", term: 1, index: 1 },
      { type: "command", term: 1, index: 2, data: new Uint8Array([1, 2, 3]) },
      {
        type: "confChange",
        term: 2,
        index: 3,
        change: {
          transition: "auto",
          steps: [{ type: "addLearner", id: 4, address: "d:4" }],
        },
      },
    ],
    conf: {
      index: 3,
      conf: {
        version: 7,
        voters: [1, 2],
        votersOutgoing: [3],
        learners: [4],
        learnersNext: [5],
        staging: [4],
        witnesses: [2],
        autoLeave: true,
        removed: [6],
        addresses: [{ id: 1, address: "a:1" }],
        storageIds: [{ id: 1, storageId: "0f" }],
        clusterId: 0,
      },
    },
  }],
  [{
    group: 1,
    hardState: { term: 5, vote: null, commit: 2 },
    entries: [],
  }],
  [append(1, [{
    type: "command",
    term: 5,
    index: 2,
    data: new Uint8Array(0),
  }])],
];

/** Creates a disk with the files of a log. Zeros fill up the segment. */
function goldenDisk(): FakeFileSystem {
  const disk = new FakeFileSystem();
  disk.put(join(DIRECTORY, "identity"), toBytes(IDENTITY));
  const segment = new Uint8Array(SEGMENT_BYTES);
  segment.set(toBytes(SEGMENT));
  disk.put(segmentFile(1), segment);
  return disk;
}

async function writeGolden(): Promise<FakeFileSystem> {
  const disk = new FakeFileSystem();
  const storage = await openOn(disk, { segmentBytes: SEGMENT_BYTES });
  for (const batch of BATCHES) await storage.write(batch);
  await storage.destroyGroup(2 ** 40);
  await storage.close();
  return disk;
}

/** The expected state of group 1. */
function goldenState(): unknown {
  const [created, changed] = [BATCHES[0]?.[0], BATCHES[1]?.[0]];
  return {
    group: 1,
    id: 3,
    hardState: { term: 5, vote: null, commit: 2 },
    snapshot: created?.create?.snapshot,
    conf: changed?.conf,
    firstIndex: 1,
    lastIndex: 2,
    prevTerm: 0,
    termRuns: [{ term: 1, firstIndex: 1 }, { term: 5, firstIndex: 2 }],
    entries: [changed?.entries[0], BATCHES[3]?.[0]?.entries[0]],
  };
}

/** Changes the version of a file and updates the checksum. */
function setVersion(disk: FakeFileSystem, path: string, version: number): void {
  const bytes = disk.get(path);
  const view = new DataView(bytes.buffer, bytes.byteOffset);
  view.setUint32(8, version, true);
  view.setUint32(12, crc32(bytes.subarray(0, 12)), true);
}

describe("WAL format version 1", () => {
  it("matches the golden bytes", async () => {
    const disk = await writeGolden();
    const segment = disk.get(segmentFile(1));
    const end = segment.findLastIndex((byte) => byte !== 0) + 1;
    assertEquals(toLines(disk.get(join(DIRECTORY, "identity"))), IDENTITY);
    assertEquals(toLines(segment.subarray(0, end)), SEGMENT);
    assertEquals(toLines(disk.get(join(DIRECTORY, "closed"))), SHUTDOWN_MARKER);
  });

  it("matches the golden index files, which open() uses", async () => {
    const disk = new FakeFileSystem();
    const storage = await openOn(disk, { segmentBytes: 400 });
    await storage.write([createGroup(1, 3)]);
    const hardState = { term: 2, vote: 3, commit: 0 };
    const entries = [command(2, 1, 30)];
    await storage.write([{ group: 1, hardState, entries }]);
    await storage.write([append(1, [command(2, 2, 200)])]);
    await storage.close();
    const path = join(DIRECTORY, "0000000000000001.idx");
    assertEquals(toLines(disk.get(path)), INDEX);
    // Damage a frame. If open still succeeds, it has used the index file.
    const frame = HEADER_BYTES + 20;
    const segment = disk.get(segmentFile(1));
    segment[frame] = (segment[frame] ?? 0) ^ 1;
    const { opened } = await inspect(disk);
    assertEquals(opened.groups[0]?.hardState, hardState);
    assertEquals(opened.groups[0]?.lastIndex, 2);
  });

  it("is decoded to the expected state", async () => {
    const disk = goldenDisk();
    disk.put(join(DIRECTORY, "closed"), toBytes(SHUTDOWN_MARKER));
    const { opened, state } = await inspect(disk);
    assertEquals(opened.storageId, "0123456789abcdef".repeat(2));
    assertEquals(opened.repairs, []);
    assertEquals(state, [goldenState()]);
  });

  for (const file of ["identity", "0000000000000001.wal"]) {
    it(`rejects another version of ${file} with unsupportedFormat`, async () => {
      const disk = goldenDisk();
      setVersion(disk, join(DIRECTORY, file), 2);
      const before = disk.paths().map((path) => disk.get(path).slice());
      const error = await assertRejects(() => inspect(disk), RaftError);
      assertEquals(error.code, "unsupportedFormat");
      assertEquals(error.file, join(DIRECTORY, file));
      assertEquals(disk.paths().map((path) => disk.get(path)), before);
    });
  }

  it("rejects an unknown record type with unsupportedFormat", async () => {
    // A later version may write records of a new type.
    const disk = goldenDisk();
    const path = segmentFile(1);
    const bytes = disk.get(path);
    const view = new DataView(bytes.buffer, bytes.byteOffset);
    view.setUint32(HEADER_BYTES + 32 + 8, 99, true);
    const bodyBytes = view.getUint32(HEADER_BYTES + 4, true);
    const body = HEADER_BYTES + 32;
    view.setUint32(
      HEADER_BYTES + 8,
      crc32(bytes.subarray(body, body + bodyBytes)),
      true,
    );
    const seed = view.getUint32(HEADER_BYTES - 4, true);
    const place = (seed ^ Math.imul(HEADER_BYTES + 1, 0x9e3779b1)) >>> 0;
    const head = bytes.subarray(HEADER_BYTES, HEADER_BYTES + 28);
    view.setUint32(HEADER_BYTES + 28, crc32(head, place), true);
    const error = await assertRejects(() => inspect(disk), RaftError);
    assertEquals(error.code, "unsupportedFormat");
    assertEquals(error.offset, HEADER_BYTES);
  });
});
