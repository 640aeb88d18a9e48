import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import {
  frameChunks,
  MAX_FRAME_BYTES,
  SNAPSHOT_CHUNK_BYTES,
  SnapshotFrameReader,
  SnapshotFrameWriter,
} from "../../../src/codec/snapshot_frames.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import { joinBytes } from "../../../src/util/bytes.ts";
import { inChunks } from "../../support/rsm/support.ts";
import { assertMentions } from "../../support/messages.ts";

const contents: readonly (readonly unknown[])[] = [
  ["name", 1],
  [1, [new Uint8Array([1, 2, 3]), "text", null]],
  [2],
];

function framesOf(list: readonly (readonly unknown[])[]): Uint8Array[] {
  const writer = new SnapshotFrameWriter();
  return list.map((content) => writer.frame(content));
}

async function readFrames(bytes: Uint8Array, size?: number) {
  const reader = new SnapshotFrameReader(inChunks(bytes, size));
  const found: (readonly unknown[])[] = [];
  for (let count = 0; count < contents.length; count++) {
    found.push(await reader.next());
  }
  await reader.end();
  return found;
}

function assertCorrupt(work: Promise<unknown>): Promise<RaftError> {
  return assertRejects(() => work, RaftError).then((error) => {
    assertEquals(error.code, "corrupt");
    return error;
  });
}

describe("SnapshotFrameReader", () => {
  it("returns the contents for all chunk sizes", async () => {
    const bytes = joinBytes(framesOf(contents));
    for (const size of [1, 2, 3, 7, 8, 9, bytes.length]) {
      assertEquals(await readFrames(bytes, size), contents);
    }
  });

  it("detects every flipped bit", async () => {
    const bytes = joinBytes(framesOf(contents));
    for (let bit = 0; bit < 8 * bytes.length; bit++) {
      const flipped = bytes.slice();
      flipped[bit >> 3] = (flipped[bit >> 3] ?? 0) ^ (1 << (bit & 7));
      await assertCorrupt(readFrames(flipped));
    }
  });

  it("detects every truncation", async () => {
    const bytes = joinBytes(framesOf(contents));
    for (let length = 0; length < bytes.length; length++) {
      await assertCorrupt(readFrames(bytes.subarray(0, length)));
    }
  });

  it("detects lost, duplicated, swapped and additional frames (H65)", async () => {
    const frames = framesOf([[1, "a"], [1, "b"], [1, "c"]]);
    const [a, b, c] = frames as [Uint8Array, Uint8Array, Uint8Array];
    for (const order of [[a, c, b], [b, a, c], [a, a, c], [b, c], [a, c]]) {
      await assertCorrupt(readFrames(joinBytes(order)));
    }
    const error = await assertCorrupt(readFrames(joinBytes([...frames, a])));
    assertMentions(error.message, "bytes after");
  });

  it("rejects a length above the limit without reading further data (H132)", async () => {
    let pulled = 0;
    async function* endless() {
      yield new Uint8Array([0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
      for (;;) {
        pulled += 1;
        yield new Uint8Array(1024);
      }
    }
    const error = await assertCorrupt(
      new SnapshotFrameReader(endless()).next(),
    );
    assertEquals(pulled, 0);
    assertMentions(error.message, "frame 0", 4294967295, MAX_FRAME_BYTES);
  });

  it("returns all bytes after the last frame, in order and without repetition", async () => {
    const bytes = joinBytes([...framesOf(contents), new Uint8Array([7, 8, 9])]);
    for (const size of [1, 5, bytes.length]) {
      const reader = new SnapshotFrameReader(inChunks(bytes, size));
      for (let count = 0; count < contents.length; count++) {
        await reader.next();
      }
      const rest: number[] = [];
      for await (const chunk of reader.rest()) {
        rest.push(...chunk);
      }
      assertEquals(rest, [7, 8, 9]);
    }
  });

  it("releases its source on close", async () => {
    let released = false;
    async function* source() {
      try {
        yield* inChunks(joinBytes(framesOf(contents)));
      } finally {
        released = true;
      }
    }
    const reader = new SnapshotFrameReader(source());
    await reader.next();
    await reader.close();
    assert(released);
  });
});

describe("SnapshotFrameWriter", () => {
  it("writes golden bytes", () => {
    assertEquals(framesOf(contents).map((bytes) => bytes.toHex()), [
      "000000079b9ac7a482646e616d6501",
      "0000000da0e97beb820183430102036474657874f6",
      "00000002bf79b85b8102",
    ]);
  });

  it("rejects a frame that is too large for readers", () => {
    const writer = new SnapshotFrameWriter();
    const error = assertThrows(
      () => writer.frame([new Uint8Array(MAX_FRAME_BYTES)]),
      RaftError,
    );
    assertEquals(error.code, "tooLarge");
  });
});

describe("frameChunks()", () => {
  it("splits long frames into chunks of limited size without losing bytes", () => {
    const frames = [new Uint8Array(3), new Uint8Array(600_000).fill(7)];
    const chunks = Array.from(frameChunks(frames));
    assert(chunks.every(({ length }) => length <= SNAPSHOT_CHUNK_BYTES));
    assertEquals(joinBytes(chunks), joinBytes(frames));
  });
});
