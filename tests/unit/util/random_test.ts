import { describe, it } from "node:test";
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import {
  entropicRandom,
  requestNumberBase,
  seededRandom,
} from "../../../src/util/random.ts";
import { inTwoSeededRuns } from "../../support/seeded_runtime.ts";

function draw(random: () => number, count: number): number[] {
  return Array.from({ length: count }, random);
}

describe("seededRandom()", () => {
  it("gives equal numbers for equal seeds and different ones for similar seeds (H16)", () => {
    assertEquals(draw(seededRandom(7), 50), draw(seededRandom(7), 50));
    assertNotEquals(draw(seededRandom(7), 5), draw(seededRandom(8), 5));
    assertNotEquals(draw(seededRandom(7, 1), 5), draw(seededRandom(7, 2), 5));
  });

  it("is uniform in [0, 1)", () => {
    const random = seededRandom(1);
    const buckets = new Array<number>(10).fill(0);
    for (let count = 0; count < 100_000; count++) {
      const value = random();
      assert(value >= 0 && value < 1);
      const bucket = Math.floor(value * 10);
      buckets[bucket] = (buckets[bucket] ?? 0) + 1;
    }
    for (const count of buckets) assert(count > 9_500 && count < 10_500);
  });
});

describe("entropicRandom()", () => {
  it("gives different numbers for every member (H16)", () => {
    const draws = new Set(
      Array.from({ length: 20 }, () => draw(entropicRandom(), 4).join()),
    );
    assertEquals(draws.size, 20);
  });

  it("gives different numbers after a restart, even if the runtime has a fixed seed (H96)", async () => {
    const [first, second] = await inTwoSeededRuns(() => entropicRandom()());
    assertNotEquals(first, second);
  });
});

describe("requestNumberBase()", () => {
  it("returns widely spaced numbers across restarts of a member (H96, H122)", () => {
    const draws = [0, 0.3, 0.3 + 2 ** -27, 1 - 2 ** -32];
    const bases = draws.map((value) =>
      requestNumberBase({ random: () => value })
    );
    for (const [at, base] of bases.entries()) {
      assert(Number.isSafeInteger(base + 2 ** 51));
      assert(at === 0 || base - (bases[at - 1] ?? 0) >= 2 ** 24);
    }
  });
});
