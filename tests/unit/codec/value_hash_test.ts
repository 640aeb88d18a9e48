import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { decodeCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { copyBytes } from "../../../src/util/bytes.ts";
import { digestValue } from "../../../src/codec/value_hash.ts";

describe("digestValue()", () => {
  it("returns the same digest on every runtime and in every version", () => {
    const command = {
      text: "d",
      list: [1, -0.5, "x", null, true],
      bytes: new Uint8Array([1, 2, 3]),
    };
    assertEquals(digestValue({ text: "d" }), 5_155_688_551_482_450);
    assertEquals(digestValue(command), 8_462_089_282_817_549);
    assertEquals(digestValue(new Date(0)), 2_069_009_602_514_085);
    assertEquals(digestValue(NaN), 6_538_235_012_631_312);
    assertEquals(digestValue(-5n), 5_550_443_828_056_334);
  });

  it("returns different digests for different values, types, positions and names", () => {
    const commands: unknown[] = [
      null,
      undefined,
      true,
      false,
      0,
      -0,
      1,
      "",
      "1",
      [],
      [1],
      [[1]],
      [1, 2],
      [2, 1],
      [undefined],
      {},
      { a: 1 },
      { b: 1 },
      { a: 1, b: 2 },
      { a: 2, b: 1 },
      { a: { b: 1 } },
      { a: null },
      new Uint8Array(0),
      new Uint8Array(1),
      new Date(0),
      new Date(1),
      ...[new Map(), new Map([[1, 2]]), new Map([[2, 1]])],
      ...[new Set(), new Set([1, 2]), new Set([2, 1])],
      ...["\ud800", "\ud801", "\ufffd", "\ufeff"],
      2 ** 53,
      10n ** 30n,
      10n ** 30n + 1n,
      ...Array.from({ length: 10_000 }, (_, at) => ({ add: at + 2 })),
    ];
    assertEquals(new Set(commands.map(digestValue)).size, commands.length);
  });

  it("ignores field order and undefined fields", () => {
    const digest = digestValue({ a: 1, b: [{ c: 2, d: 3 }] });
    assertEquals(
      digestValue({ b: [{ d: 3, c: 2 }], a: 1, e: undefined }),
      digest,
    );
  });

  it("accepts values that are not plain data", () => {
    for (const value of [/x/, Symbol(), () => 1]) {
      assertEquals(digestValue([value]), digestValue([value]));
    }
  });

  it("returns the same digest before and after encoding", () => {
    const command = {
      a: [1.5, "x", { b: new Uint8Array([7]) }],
      c: new Date(5),
    };
    const decoded = decodeCbor(copyBytes(encodeCbor(command)));
    assertEquals(digestValue(decoded), digestValue(command));
  });
});
