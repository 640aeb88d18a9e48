/** Tests splitting a byte stream into frames (H121, H132, H134). */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  encodeRawFrame,
  FRAME_HEADER_BYTES,
  FRAME_KIND,
} from "../../../../src/codec/wire.ts";
import { isSameBytes } from "../../../../src/util/bytes.ts";
import type { ByteChannel } from "../../../../transports/link/channel.ts";
import {
  ByteBudget,
  FrameReader,
} from "../../../../transports/link/frame_reader.ts";

/** Creates a channel that overwrites its buffer between the chunks. */
function channelOf(chunks: readonly Uint8Array[]): ByteChannel {
  const longest = Math.max(...chunks.map(({ length }) => length), 1);
  const buffer = new Uint8Array(longest);
  let at = 0;
  return {
    remote: "test",
    read: () => {
      buffer.fill(0xaa);
      const chunk = chunks[at++];
      if (chunk === undefined) return Promise.resolve(null);
      buffer.set(chunk);
      return Promise.resolve(buffer.subarray(0, chunk.length));
    },
    write: () => Promise.resolve(),
    end: () => Promise.resolve(),
    destroy: () => {},
  };
}

function readerOf(
  chunks: readonly Uint8Array[],
  { maxBytes = 1 << 20, budget = 1 << 20 } = {},
): FrameReader {
  const reader = new FrameReader(channelOf(chunks), new ByteBudget(budget));
  reader.maxBytes = maxBytes;
  return reader;
}

function cut(bytes: Uint8Array, size: number): Uint8Array[] {
  const chunks: Uint8Array[] = [];
  for (let at = 0; at < bytes.length; at += size) {
    chunks.push(bytes.subarray(at, at + size));
  }
  return chunks;
}

function join(frames: readonly Uint8Array[]): Uint8Array {
  return new Uint8Array(frames.flatMap((frame) => [...frame]));
}

describe("FrameReader", () => {
  const sizes = [0, 1, 2, 23, 24, 255, 256, 70_000, 3];
  const frames = sizes.map((size, at) =>
    encodeRawFrame(FRAME_KIND.ping, new Uint8Array(size).fill(at))
  );

  for (const size of [1, 2, 3, 4, 5, 6, 7, 64, 1_000, 65_536, 1_000_000]) {
    it(`finds every frame in chunks of ${size} bytes`, async () => {
      const reader = readerOf(cut(join(frames), size));
      for (const frame of frames) {
        const found = await reader.next();
        assertEquals(found?.kind, FRAME_KIND.ping);
        // `assertEquals` would take minutes to describe a difference in 70 kB.
        assert(
          found && isSameBytes(found.body, frame.subarray(FRAME_HEADER_BYTES)),
        );
      }
      assertEquals(await reader.next(), null);
      assertEquals(reader.isMidFrame, false);
    });
  }

  it("refuses any flipped bit, and a damaged header without waiting for the body", async () => {
    for (const bodyBytes of [1, 100]) {
      const frame = encodeRawFrame(FRAME_KIND.ping, new Uint8Array(bodyBytes));
      for (const [at, byte] of frame.entries()) {
        const end = at < FRAME_HEADER_BYTES ? FRAME_HEADER_BYTES : frame.length;
        for (let bit = 0; bit < 8; bit++) {
          const bytes = frame.with(at, byte ^ (1 << bit)).subarray(0, end);
          for (const size of [7, end]) {
            await assertRejects(
              () => readerOf(cut(bytes, size)).next(),
              RaftError,
            );
          }
        }
      }
    }
  });

  it("refuses a length of 4 GiB without allocating memory for it (H132)", async () => {
    const reader = readerOf([new Uint8Array([255, 255, 255, 255, 1])]);
    const error = await assertRejects(() => reader.next(), RaftError);
    assertEquals(error.code, "frameTooLarge");
  });

  it("refuses a frame that is shorter than its header", async () => {
    const reader = readerOf([new Uint8Array(5)]);
    const error = await assertRejects(() => reader.next(), RaftError);
    assertEquals(error.code, "malformedFrame");
  });

  it("allocates memory for received bytes, not for the declared length", async () => {
    const header = encodeRawFrame(FRAME_KIND.ping, new Uint8Array(1 << 20))
      .subarray(0, FRAME_HEADER_BYTES + 3);
    const options = { maxBytes: 1 << 30, budget: 64 << 10 };
    const reader = readerOf([header], options);
    assertEquals(await reader.next(), null);
    assert(reader.isMidFrame);
  });

  it("refuses a frame that exceeds the memory budget of all connections (H132)", async () => {
    const budget = new ByteBudget(100_000);
    const frame = encodeRawFrame(FRAME_KIND.ping, new Uint8Array(200_000));
    const read = async () => {
      const channel = channelOf(cut(frame, 10_000));
      const reader = new FrameReader(channel, budget);
      reader.maxBytes = 1 << 20;
      try {
        return await reader.next();
      } finally {
        reader.dispose();
      }
    };
    const error = await assertRejects(read, RaftError, "used up");
    assertEquals(error.code, "frameTooLarge");
    assert(budget.take(100_000), "the budget did not get its bytes back");
  });

  it("releases the memory of a complete frame", async () => {
    const budget = new ByteBudget(64 << 10);
    const frame = encodeRawFrame(FRAME_KIND.ping, new Uint8Array(60_000));
    const chunks = cut(join([frame, frame, frame]), 999);
    const reader = new FrameReader(channelOf(chunks), budget);
    reader.maxBytes = 1 << 20;
    for (let i = 0; i < 3; i++) assert(await reader.next() !== null);
    assert(budget.take(64 << 10));
  });
});
