import { assertEquals } from "@std/assert";
import * as fc from "fast-check";
import { it } from "node:test";
import { clip, clipStart } from "../../../src/util/clip.ts";
import { abbreviate } from "../../../src/util/log.ts";

const GRAPHEMES = ["a", " ", "\r\n", "e\u0301", "😀", "👍🏽", "🇩🇪", "👩‍👩‍👧", "1️⃣"];

/** Returns as many graphemes as fit. */
function take(graphemes: string[], room: number): string[] {
  return graphemes.filter(({ length }) => (room -= length) >= 0);
}

it("clipping keeps exactly the graphemes that fit", async () => {
  const texts = fc.array(fc.constantFrom(...GRAPHEMES), { maxLength: 20 });
  await fc.assert(
    fc.property(texts, fc.nat(40), (parts, max) => {
      const text = parts.join("");
      assertEquals(clip(text, max), take(parts, max).join(""));
      assertEquals(
        clipStart(text, max),
        take(parts.toReversed(), max).reverse().join(""),
      );
    }),
    { seed: 1, numRuns: 500 },
  );
});

it("abbreviate splits no grapheme on either side", () => {
  assertEquals(abbreviate("👍🏽".repeat(9), 14), "👍🏽…👍🏽");
});
