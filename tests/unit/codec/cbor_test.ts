/**
 * Tests the encoding of entries and configurations. Files and messages use the
 * same encoding.
 */
import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import * as cborX from "cbor-x";
import * as fc from "fast-check";
import {
  confStateToArray,
  decodeCbor,
  decodeConfChange,
  decodeOwnCbor,
  decodeStrictCbor,
  encodeCbor,
  encodeCborBorrowed,
  encodeConfChange,
  ENTRY_CODE,
  entryFromPayload,
  entryPayload,
} from "../../../src/codec/cbor.ts";
import { copyBytes } from "../../../src/util/bytes.ts";
import {
  CONF,
  ENTRIES,
} from "../../../src/testing/suites/transport_samples.ts";
import { digestValue } from "../../../src/codec/value_hash.ts";
import { assertSameData, plainData } from "../../support/plain_data.ts";
import { scaled } from "../../support/effort.ts";
import { parseConfState } from "../../../src/codec/schema.ts";

const LIMITS = { maxDepth: 2, maxItems: 5 };

describe("Entry payloads", () => {
  it("round-trip for every type of entry", () => {
    for (const entry of ENTRIES) {
      const code = ENTRY_CODE[entry.type];
      const { term, index } = entry;
      const rebuilt = entryFromPayload(code, term, index, entryPayload(entry));
      assertEquals(rebuilt, entry);
    }
  });

  it("are rejected if the entry type is unknown or the bytes are invalid", () => {
    const bytes = new Uint8Array([1]);
    assertThrows(
      () => entryFromPayload(9, 1, 1, bytes),
      Error,
      "later version",
    );
    assertThrows(() => entryFromPayload(2, 1, 1, bytes), Error, "payload");
    assertThrows(() => entryFromPayload(3, 1, 1, bytes), Error);
  });
});

describe("Encoded membership changes", () => {
  it("round-trip, even with ids above 2^32 (H122)", () => {
    const change = {
      transition: "explicit",
      steps: [
        { type: "addLearner", id: 2 ** 40, address: "h:1" },
        { type: "update", id: 2, address: "h:2" },
        { type: "remove", id: 3 },
      ],
    } as const;
    assertEquals(decodeConfChange(encodeConfChange(change)), change);
    const leave = { transition: "auto", steps: [] } as const;
    assertEquals(decodeConfChange(encodeConfChange(leave)), leave);
  });

  it("are rejected if they contain id 0 or an unknown step, or if they are a map (H15, H133)", () => {
    for (
      const value of [
        ["auto", [["remove", 0]]],
        ["auto", [["erase", 1]]],
        ["never", []],
        ["auto", [["addVoter", 1, ""]]],
        ["auto"],
      ]
    ) assertThrows(() => decodeConfChange(encodeCbor(value)));
    assertThrows(() => decodeConfChange(encodeCbor({ transition: "auto" })));
  });
});

describe("Encoded configurations", () => {
  it("round-trip", () => {
    const bytes = encodeCbor(confStateToArray(CONF));
    assertEquals(parseConfState(decodeCbor(bytes)), CONF);
  });

  it("are rejected if a list is missing or an id is 0 (H15)", () => {
    const array = confStateToArray(CONF);
    assertThrows(() => parseConfState(array.slice(1)));
    assertThrows(() => parseConfState([[0], ...array.slice(1)]));
  });
});

describe("encodeCbor()", () => {
  /** These bytes are in logs and snapshots, so they must never change. */
  const golden: readonly (readonly [value: unknown, hex: string])[] = [
    [null, "f6"],
    [undefined, "f7"],
    [false, "f4"],
    [-1, "20"],
    [-3_000_000_000, "3ab2d05dff"],
    [-(2 ** 32), "3affffffff"],
    [-(2 ** 32) - 1, "fbc1f0000000100000"],
    [-0, "fb8000000000000000"],
    [1.5, "fb3ff8000000000000"],
    [NaN, "fb7ff8000000000000"],
    [0n, "c24100"],
    [256n, "c2420100"],
    [-256n, "c341ff"],
    [2n ** 512n - 1n, `c25840${"ff".repeat(64)}`],
    [2n ** 512n, `da0062616d58420001${"00".repeat(64)}`],
    [-(2n ** 512n) - 1n, `da0062616d58420101${"00".repeat(64)}`],
    [new Date(1500), "c1fb3ff8000000000000"],
    ["ä", "62c3a4"],
    ["ä".repeat(20), `7828${"c3a4".repeat(20)}`],
    ["\ud800", "da0062616c42d800"],
    ["\ufeffa", "da0062616c44feff0061"],
    [new Set([1]), "d901028101"],
    [Object.create(null), "da0062616ea0"],
    [new Map([[1, { a: 2 }]]), "d90103a101a1616102"],
    [{ a: [1, "b"], c: new Uint8Array([7]) }, "a261618201616261634107"],
  ];

  it("writes golden bytes, which decodeCbor() can decode", () => {
    for (const [value, hex] of golden) {
      const bytes = encodeCbor(value);
      assertEquals(bytes.toHex(), hex);
      assertEquals(decodeCbor(bytes), value);
    }
  });

  it("round-trips any plain data, preserving order", async () => {
    await fc.assert(
      fc.property(plainData, (value) => {
        const bytes = encodeCbor(value);
        for (const copy of [decodeCbor(bytes), decodeOwnCbor(bytes)]) {
          assertSameData(copy, value);
          assertEquals(encodeCbor(copy).toHex(), bytes.toHex());
          assertEquals(digestValue(copy), digestValue(value));
        }
      }),
      { seed: 1, numRuns: scaled(2_000) },
    );
  });

  it("refuses a map or a set that contains itself", () => {
    const [map, set] = [new Map(), new Set()];
    for (const value of [map.set(1, map), set.add(set)]) {
      assertThrows(() => encodeCbor(value), TypeError, "contains itself");
    }
  });

  it("still works after it has rejected a value", () => {
    assertThrows(() => encodeCbor(["x".repeat(100_000), () => 1]), TypeError);
    assertEquals(decodeCbor(encodeCbor([1])), [1]);
  });
});

describe("encodeCborBorrowed()", () => {
  it("stops early if the result is much longer than allowed", () => {
    let read = 0;
    const item = {
      get text() {
        read++;
        return "x".repeat(1 << 20);
      },
    };
    const list = Array.from({ length: 100 }, () => item);
    assertThrows(() => encodeCborBorrowed(list, 1 << 20), RangeError);
    assert(read < 20, `${read} of 100 items were read`);
  });
});

describe("decodeStrictCbor()", () => {
  it("rejects negative numbers, fractions, tags and maps", () => {
    const numbers = [
      -1,
      -0,
      0.5,
      2 ** 32 + 0.5,
      2 ** 53,
      NaN,
      2n ** 64n,
      -(2n ** 63n),
    ];
    for (const value of [...numbers, "e\udcff", new Date(0), {}]) {
      const decode = () => decodeStrictCbor(encodeCbor([value]), LIMITS);
      assertThrows(decode, Error, "Cannot decode CBOR");
    }
  });

  it("accepts data up to the limits for items and nesting, and rejects larger data", () => {
    const plain = [1, [true, null]];
    assertEquals(decodeStrictCbor(encodeCbor(plain), LIMITS), plain);
    const wide = encodeCbor([1, [true, null, 2]]);
    assertThrows(() => decodeStrictCbor(wide, LIMITS), Error, "items");
    const deep = encodeCbor([[[1]]]);
    assertThrows(() => decodeStrictCbor(deep, LIMITS), Error, "deep");
  });

  it("decodes a very long integer in linear time", () => {
    const value = 1n << 8_000_000n;
    for (const long of [value, -value]) {
      assertEquals(decodeCbor(encodeCbor(long)) === long, true);
    }
  });

  it("rejects integers above 2^53-1 (H122)", () => {
    const most = encodeCbor(2 ** 53 - 1);
    assertEquals(decodeStrictCbor(most, LIMITS), 2 ** 53 - 1);
    const above = new Uint8Array([0x1b, 0, 0x20, 0, 0, 0, 0, 0, 0]);
    assertThrows(() => decodeStrictCbor(above, LIMITS), Error, "integer");
  });

  it("rejects empty input, truncated input and trailing bytes", () => {
    for (const bytes of [[], [0x82, 1], [0x18], [1, 1], [0x41]]) {
      assertThrows(() => decodeStrictCbor(new Uint8Array(bytes), LIMITS));
    }
  });
});

describe("cbor-x", () => {
  it("behaves as usual for other code in the same process", () => {
    const value = {
      at: new Date(0),
      bytes: new Uint8Array([1, 2]),
      names: new Set(["a"]),
    };
    const decoded = cborX.decode(cborX.encode(value));
    assertEquals(decoded.at, value.at);
    assertEquals(new Uint8Array(decoded.bytes), value.bytes);
    assertEquals(decoded.names, value.names);
  });
});

describe("copyBytes()", () => {
  it("returns an independent copy (H121)", () => {
    const source = new Uint8Array([1, 2, 3]);
    const copy = copyBytes(source.subarray(1));
    source.fill(9);
    assertEquals(copy, new Uint8Array([2, 3]));
    assertEquals(copy.buffer.byteLength, 2);
  });
});
