import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { deepCopy, withBorrowedCopy } from "../../../src/codec/deep_copy.ts";

function sample(byte: number) {
  const bytes = (length: number) => new Uint8Array(length).fill(byte++);
  return {
    list: [bytes(0), bytes(100), bytes(100), bytes(5_000).subarray(1)],
    map: new Map([[[1], new Set([new Date(5)])]]),
    scalars: [null, undefined, 1n, "a"],
  };
}
type Sample = ReturnType<typeof sample>;

describe("deepCopy()", () => {
  const values = [
    { a: 1 },
    ...[[1], new (class extends Array {})()],
    ...[new Date(1), new (class extends Date {})(1)],
    ...[new Map(), new (class extends Map {})()],
    ...[new Set(), new (class extends Set {})()],
    ...[Uint8Array.of(1), new (class extends Uint8Array {})(1)],
  ];

  it("gives each reference a writable copy of its own", () => {
    for (const value of values) {
      const pair = Object.freeze([value, value]);
      const copy = deepCopy(pair) as unknown[];
      assertEquals(new Set([value, ...copy]).size, 3);
      assert(!Object.isFrozen(copy));
    }
  });

  it("passes the instances of other classes to `mapInstance`", () => {
    const url = new URL("http://a");
    const seen: object[] = [];
    deepCopy([{ url }, ...values], undefined, (it) => (seen.push(it), it));
    assertEquals(seen, [url]);
  });
});

describe("withBorrowedCopy()", () => {
  it("protects every part of the original from changes", () => {
    const original = sample(1);
    withBorrowedCopy(original, (copy) => {
      assertEquals(copy, original);
      const { list, map } = copy as Sample;
      for (const bytes of list.reverse()) bytes.fill(0);
      for (const [key, dates] of map) {
        key.pop();
        for (const date of dates) date.setTime(0);
      }
    });
    assertEquals(original, sample(1));
  });

  it("gives each byte array its own buffer, even in a nested call", () => {
    for (const byte of [1, 11]) {
      withBorrowedCopy(sample(byte), (outer) => {
        withBorrowedCopy(
          sample(21),
          (inner) => assertEquals(inner, sample(21)),
        );
        assertEquals(
          (outer as Sample).list.map(({ buffer }) => new Uint8Array(buffer)),
          sample(byte).list,
        );
      });
    }
  });
});
