/** Fuzz test of the frame decoder (H132-H134, H136). */
import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../src/contracts/errors.ts";
import { decodeFrame, encodeFrame } from "../../../src/codec/wire.ts";
import { damagedFrame, usedBytes } from "../../support/codec/wire_fuzz.ts";
import { drawFrom } from "../../support/random.ts";
import { scaled } from "../../support/effort.ts";

const FRAMES = scaled(20_000);
const MAX_GROWTH_BYTES = 256 << 20;

it("decodeFrame() returns messages or a typed error for damaged frames, with limited memory", () => {
  const draw = drawFrom(20_240_601);
  const before = usedBytes();
  const counts = { taken: 0, malformedFrame: 0, frameTooLarge: 0 };
  for (let i = 0; i < FRAMES; i++) {
    const frame = damagedFrame(draw);
    try {
      const envelopes = decodeFrame(frame);
      // Whatever decodes must round-trip.
      assertEquals(decodeFrame(encodeFrame(envelopes)), envelopes);
      counts.taken++;
    } catch (error) {
      if (isRaftError(error, "malformedFrame")) counts.malformedFrame++;
      else if (isRaftError(error, "frameTooLarge")) counts.frameTooLarge++;
      else if (!isRaftError(error, "unsupportedFormat")) throw error;
    }
  }
  const growth = usedBytes() - before;
  assert(growth < MAX_GROWTH_BYTES, `the memory grew by ${growth} bytes`);
  // Check that enough damaged frames led to each of the three outcomes.
  assert(counts.taken > FRAMES / 100, JSON.stringify(counts));
  assert(counts.malformedFrame > FRAMES / 2, JSON.stringify(counts));
  assert(counts.frameTooLarge > FRAMES / 100, JSON.stringify(counts));
});
