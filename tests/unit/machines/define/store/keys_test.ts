import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import { decodeCbor, encodeCbor } from "../../../../../src/codec/cbor.ts";
import {
  ALL,
  decodeKey,
  encodeKey,
  toBounds,
} from "../../../../../src/machines/define/store/keys.ts";
import { property } from "../../../../support/core/properties/property.ts";
import {
  compareKeys,
  isInRange,
} from "../../../../support/machines/define/key_model.ts";
import { assertMentions } from "../../../../support/messages.ts";

/** The escapes, their letters, the tags, and the edges of UTF-16. */
const UNITS = "\0\x01\x02abnst\x7f\xff\u0100\udfff\ud800\ufeff\uffff".split("");

const text = fc.string({ unit: fc.constantFrom(...UNITS), maxLength: 3 });
const number = fc.oneof(
  fc.double({ noNaN: true }),
  fc.integer({ min: -2, max: 2 }),
  fc.maxSafeInteger(),
).map((value) => value + 0);
const tuple = fc.array(fc.oneof(text, number), { maxLength: 3 });
const key = fc.oneof(text, number, tuple);

describe("a sort key", () => {
  it("round-trips, including through the log", () =>
    property(
      fc.property(key, (one) => {
        const logged = decodeCbor(encodeCbor(encodeKey(one)));
        assertEquals(decodeKey(String(logged)), one);
      }),
      5_000,
    ));

  it("is ordered like its key", () =>
    property(fc.property(fc.array(key, { minLength: 8 }), (keys) => {
      const sortKeys = keys.map(encodeKey).sort();
      assertEquals(sortKeys.map(decodeKey), keys.toSorted(compareKeys));
      assert(sortKeys.every((one) => one >= ALL.from && one < ALL.to));
    })));

  it("tells neighbouring floats apart", () =>
    property(fc.property(fc.bigInt(0n, 0x7fef_ffff_ffff_ffffn), (bits) => {
      const { buffer } = new BigUint64Array([bits, bits + 1n]);
      const [low = 0, high = 0] = new Float64Array(buffer);
      assert(encodeKey(low) < encodeKey(high));
      assert(encodeKey(-high) < encodeKey(-low));
    })));

  it("is the same for 0 and -0", () => {
    assertEquals(encodeKey([-0]), encodeKey([0]));
  });

  it("has a stable encoding for logs and snapshots", () => {
    assertEquals([1, -1, "a\0\x01", ["a", 0]].map(encodeKey), [
      "n\x0b\x7f\x40\0\0\0\0\0\0\0",
      "n\x04\0\x3f\x7f\x7f\x0f\x7f\x7f\x7f\x7f",
      "sa\x01a\x01b\0",
      "tsa\0n\x08\0\0\0\0\0\0\0\0\0",
    ]);
  });

  it("cannot be made from an invalid key", () => {
    const others = [NaN, undefined, null, 1n, true, {}, new Date(), [[1]]];
    for (const other of [...others, [NaN], [undefined], new Array(1)]) {
      assertThrows(() => encodeKey(other), TypeError, "Cannot use the key");
    }
  });

  it("is limited to 2,000 characters", () => {
    encodeKey("x".repeat(2_000));
    const error = assertThrows(() => encodeKey("x".repeat(2_001)), RangeError);
    assertMentions(error.message, 2_001, 2_000);
  });
});

describe("the bounds of a range", () => {
  it("contain exactly the keys that satisfy all of its options", async () => {
    const range = fc.record(
      { from: key, after: key, to: key, prefix: fc.oneof(text, tuple) },
      { requiredKeys: [] },
    );
    await property(
      fc.property(range, key, text, (range, other, end) => {
        const { from, to } = toBounds(range);
        const near = Object.values(range).flatMap((bound) => [
          bound,
          typeof bound === "object" ? [...bound, end] : bound + end,
        ]);
        for (const one of [other, ...near]) {
          const sortKey = encodeKey(one);
          assertEquals(sortKey >= from && sortKey < to, isInRange(one, range));
        }
        assert(from <= to);
      }),
      5_000,
    );
  });
});
