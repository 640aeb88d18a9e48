/**
 * Creates damaged frames for fuzz tests, and measures the memory that they cost.
 * The same seed gives the same frames.
 */
import { Buffer } from "node:buffer";
import { memoryUsage } from "node:process";
import { decodeCbor } from "../../../src/codec/cbor.ts";
import {
  encodeFrame,
  encodeRawFrame,
  FRAME_HEADER_BYTES,
  FRAME_KIND,
  MIN_FRAME_LENGTH,
  writeHeader,
} from "../../../src/codec/wire.ts";
import { SAMPLES } from "../../../src/testing/suites/transport_samples.ts";
import type { Draw } from "../random.ts";

/**
 * Returns the memory that JavaScript uses. Other tests can run in this process,
 * so the memory of the process would be misleading.
 */
export function usedBytes(): number {
  const { external, heapUsed } = memoryUsage();
  return external + heapUsed;
}

const VALID: readonly Uint8Array[] = [
  ...Object.values(SAMPLES).map((message) =>
    encodeFrame([{ group: 1, message }])
  ),
  encodeFrame(Object.values(SAMPLES).map((message) => ({ group: 2, message }))),
];

/**
 * Returns a random frame, or a valid frame with one of several kinds of damage.
 */
export function damagedFrame(draw: Draw): Uint8Array {
  switch (draw(10)) {
    case 0:
      return randomBytes(draw, draw(64));
    case 1:
      return withHeader(randomBytes(draw, draw(200)));
    case 2:
      return encodeRawFrame(FRAME_KIND.messages, randomValue(draw, 0));
    case 3: {
      const frame = pick(draw);
      return frame.slice(0, draw(frame.length + 1));
    }
    case 4: {
      const frame = pick(draw).slice();
      frame.set(randomBytes(draw, 4));
      return frame;
    }
    case 5:
      return withHeader(splice(draw, pick(draw), pick(draw)));
    case 6:
    case 7: {
      const item = decodeCbor(pick(draw).subarray(FRAME_HEADER_BYTES));
      return encodeRawFrame(FRAME_KIND.messages, replaceItem(draw, item));
    }
    default:
      return withHeader(flipBits(draw, pick(draw).slice(FRAME_HEADER_BYTES)));
  }
}

/** Returns a copy of `frame` with random damage. It always differs. */
export function damage(draw: Draw, frame: Uint8Array): Uint8Array {
  for (;;) {
    const copy = change(draw, frame);
    if (Buffer.compare(copy, frame) !== 0) return copy;
  }
}

/** Like {@linkcode damage}, but usually with valid checksums, as an attacker would. */
export function tamper(draw: Draw, frame: Uint8Array): Uint8Array {
  // `slice` would not copy a `Buffer`.
  const copy = new Uint8Array(frame);
  if (draw(4) === 0) return damage(draw, copy);
  return withHeader(damage(draw, copy.subarray(FRAME_HEADER_BYTES)), frame[4]);
}

function change(draw: Draw, frame: Uint8Array): Uint8Array {
  const at = draw(frame.length);
  switch (draw(5)) {
    case 0:
      return frame.slice(0, at);
    case 1:
      return new Uint8Array([
        ...frame.subarray(0, at),
        ...randomBytes(draw, draw(40)),
        ...frame.subarray(at + draw(40)),
      ]);
    case 2:
      return new Uint8Array([...frame, ...frame.subarray(at)]);
    default:
      return flipBits(draw, frame.slice());
  }
}

function pick(draw: Draw): Uint8Array {
  return VALID[draw(VALID.length)] ?? new Uint8Array(0);
}

function randomBytes(draw: Draw, length: number): Uint8Array {
  return Uint8Array.from({ length }, () => draw(256));
}

/** Returns a frame with valid checksums, so that any body reaches the decoder. */
export function withHeader(
  body: ArrayLike<number>,
  kind: number = FRAME_KIND.messages,
): Uint8Array {
  const frame = new Uint8Array(FRAME_HEADER_BYTES + body.length);
  frame.set(body, FRAME_HEADER_BYTES);
  writeHeader(frame, kind);
  return frame;
}

/** Returns only the header of a frame of messages that declares `length`. */
export function headerFor(length: number): Uint8Array {
  const body = new Uint8Array(length - MIN_FRAME_LENGTH);
  return withHeader(body).slice(0, FRAME_HEADER_BYTES);
}

function splice(draw: Draw, left: Uint8Array, right: Uint8Array): Uint8Array {
  const head = left.subarray(
    FRAME_HEADER_BYTES,
    FRAME_HEADER_BYTES + draw(left.length),
  );
  const tail = right.subarray(draw(right.length));
  return new Uint8Array([...head, ...tail]);
}

/** Replaces one item at any depth, so that the damage reaches the schemas. */
function replaceItem(draw: Draw, item: unknown): unknown {
  if (!Array.isArray(item) || item.length === 0 || draw(8) === 0) {
    return randomValue(draw, 5);
  }
  const at = draw(item.length);
  return item.with(at, replaceItem(draw, item[at]));
}

function flipBits(draw: Draw, frame: Uint8Array): Uint8Array {
  const flips = 1 + draw(4);
  for (let i = 0; i < flips; i++) {
    const at = draw(frame.length);
    frame[at] = (frame[at] ?? 0) ^ (1 << draw(8));
  }
  return frame;
}

/** Returns a random number, boolean, byte array, text or nested list. */
function randomValue(draw: Draw, depth: number): unknown {
  const kind = draw(depth > 6 ? 5 : 9);
  if (kind === 0) return draw(20);
  if (kind === 1) return draw(2 ** 31) * 2 ** draw(23);
  if (kind === 2) return draw(2) === 0;
  if (kind === 3) return randomBytes(draw, draw(30));
  if (kind === 4) return "x".repeat(draw(30));
  return Array.from(
    { length: draw(12) },
    () => randomValue(draw, depth + 1),
  );
}
