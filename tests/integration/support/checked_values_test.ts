import { assert, assertEquals, assertThrows } from "@std/assert";
import { describe, it } from "node:test";
import {
  assertValue,
  BOUNDARY_SIZES,
  checkedValue,
  drawSize,
  MAX_VALUE_BYTES,
  MIN_BYTES_WITH_ID,
  verifyValue,
} from "../../support/checked_values.ts";
import { Random } from "../../support/random.ts";

describe("checked values", () => {
  it("have their size, and their ID if there is room", () => {
    for (const size of [...BOUNDARY_SIZES, 11, 12]) {
      const value = checkedValue(size, 0xfedc_ba98);
      assertEquals(value.length, size);
      const hasId = size >= MIN_BYTES_WITH_ID;
      assertEquals(verifyValue(value), hasId ? 0xfedc_ba98 : undefined);
    }
  });

  it("reveal any truncation, extension or flipped bit", () => {
    for (let size = 1; size <= 20; size++) {
      const value = checkedValue(size, 7);
      for (let at = 0; at < size; at++) {
        if (at > 0) assertThrows(() => verifyValue(value.subarray(0, at)));
        for (let bit = 0; bit < 8; bit++) {
          const flipped = value.map((it, i) => i === at ? it ^ (1 << bit) : it);
          assertThrows(() => verifyValue(flipped));
        }
        const extended = Uint8Array.of(...value, ...value.subarray(at, at + 1));
        assertThrows(() => verifyValue(extended));
      }
      assertThrows(() => assertValue(new Uint8Array(0), size, 7));
    }
  });

  it("reveal a repeated chunk, and another value of the same size", () => {
    const value = checkedValue(MAX_VALUE_BYTES, 1);
    assertThrows(() => assertValue(value, MAX_VALUE_BYTES, 2));
    value.copyWithin(2 << 16, 1 << 16, 2 << 16);
    assertThrows(() => verifyValue(value), Error, `byte ${2 << 16}`);
  });

  it("are drawn from 0 bytes to the maximum, and around boundaries", () => {
    const random = new Random(1);
    const sizes = Array.from({ length: 2_000 }, () => drawSize(random));
    for (const size of BOUNDARY_SIZES) assert(sizes.includes(size), `${size}`);
    assert(sizes.every((it) => it >= 0 && it <= MAX_VALUE_BYTES));
    assert(sizes.every(() => drawSize(random, 100) <= 100));
  });
});
