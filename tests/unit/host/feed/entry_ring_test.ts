import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { EntryRing } from "../../../../src/host/feed/entry_ring.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";

describe("EntryRing", () => {
  it("behaves like a list while it wraps, grows and shrinks", () => {
    const random = new SimRandom(1);
    const ring = new EntryRing(100);
    const list: { index: number; data: Uint8Array }[] = [];
    for (let index = 2; index < 4_000; index += 2) {
      const length = random.below(random.chance(0.05) ? 300 : 20);
      const data = Uint8Array.from({ length }, () => random.below(256));
      ring.push(index, data, index % 7);
      list.push({ index, data });
      const from = index - random.below(20);
      const found = ring.after(from);
      assertEquals(
        found && { index: found.index, data: found.copy() },
        list.find((one) => one.index > from),
      );
      if (random.chance(0.5)) continue;
      while (ring.bytes > 100) {
        assertEquals(ring.oldest, list.shift()?.index);
        ring.shift();
      }
      ring.shrink();
      assertEquals(
        ring.eventCount,
        list.reduce((sum, one) => sum + one.index % 7, 0),
      );
      assert(ring.capacity <= 100);
    }
  });

  it("shares no buffer with entries or readers", () => {
    const ring = new EntryRing(1_000);
    const frame = new Uint8Array(100_000).fill(7);
    ring.push(1, frame.subarray(10, 13), 1);
    frame.fill(0);
    ring.after(0)?.copy().fill(0);
    assertEquals(ring.after(0)?.copy(), Uint8Array.of(7, 7, 7));
    assertEquals(ring.capacity, 3);
  });
});
