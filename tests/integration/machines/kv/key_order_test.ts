import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  fromSortKey,
  isKvKey,
  keyFromBytes,
  keyToBytes,
  lockKey,
  toSortKey,
  utf8Length,
} from "../../../../src/machines/kv/key_order.ts";
import { utf8 } from "../../../support/rsm/support.ts";
import { below, seededRandom } from "../../../support/random.ts";

/** Code points at the limits of the encodings. */
const borders: readonly number[] = [
  0x0,
  0x1,
  0x41,
  0x7f,
  0x80,
  0x7ff,
  0x800,
  0xd7ff,
  0xe000,
  0xf7ff,
  0xf800,
  0xfffd,
  0xffff,
  0x1_0000,
  0x1_f600,
  0x10_ffff,
];

function draw(random: () => number): string {
  const length = below(random, 4);
  return String.fromCodePoint(...Array.from({ length }, () => {
    const border = borders[below(random, borders.length)] ?? 0;
    return border;
  }));
}

/** Compares the UTF-8 bytes of two texts. */
function compareBytes(left: string, right: string): number {
  const a = utf8(left);
  const b = utf8(right);
  for (let at = 0; at < Math.min(a.length, b.length); at++) {
    const difference = (a[at] ?? 0) - (b[at] ?? 0);
    if (difference !== 0) {
      return Math.sign(difference);
    }
  }
  return Math.sign(a.length - b.length);
}

describe("toSortKey()", () => {
  it("orders keys by their UTF-8 bytes, not by their UTF-16 code units (H127)", () => {
    const random = seededRandom(3);
    let different = 0;
    for (let count = 0; count < 20_000; count++) {
      const left = draw(random);
      const right = draw(random);
      const [a, b] = [toSortKey(left), toSortKey(right)];
      const order = a === b ? 0 : a < b ? -1 : 1;
      assertEquals(order, compareBytes(left, right), `${left} ${right}`);
      if (order < 0 !== left < right) {
        different += 1;
      }
    }
    assert(different > 100, "too few keys whose UTF-16 order differs");
  });

  it("can be inverted and preserves prefixes", () => {
    const random = seededRandom(4);
    for (let count = 0; count < 5_000; count++) {
      const [prefix, rest] = [draw(random), draw(random)];
      assertEquals(fromSortKey(toSortKey(prefix + rest)), prefix + rest);
      assert(toSortKey(prefix + rest).startsWith(toSortKey(prefix)));
    }
  });

  it("converts maximum-length keys, even if a character straddles a 4,096 boundary", () => {
    for (const part of ["\udcff", "é", "鍵", "\u{1f600}", "\udce0\udc80"]) {
      const count = Math.floor(32_767 / keyToBytes(part).length);
      const key = `a${part.repeat(count)}`;
      assert(isKvKey(key));
      assertEquals(fromSortKey(toSortKey(key)), key);
      assertEquals(keyFromBytes(keyToBytes(key)), key);
    }
  });

  it("has one code unit for each byte of any key", () => {
    const random = seededRandom(6);
    const some = [
      0,
      0x41,
      0x80,
      0x8f,
      0x90,
      0x9f,
      0xa0,
      0xbb,
      0xbd,
      0xbf,
      0xc0,
      0xc2,
      0xe0,
      0xed,
      0xef,
      0xf0,
      0xf4,
      0xf5,
      0xff,
    ];
    for (let count = 0; count < 20_000; count++) {
      const bytes = new Uint8Array(1 + below(random, 6))
        .map(() => some[below(random, some.length)] ?? 0);
      const key = keyFromBytes(bytes);
      assert(isKvKey(key), `${bytes}`);
      assertEquals(keyToBytes(key), bytes);
      assertEquals(toSortKey(key), String.fromCharCode(...bytes));
      assertEquals(fromSortKey(toSortKey(key)), key);
      assert(toSortKey(key) < toSortKey(lockKey("")));
    }
  });
});

describe("utf8Length()", () => {
  it("returns the length of the encoded text", () => {
    const random = seededRandom(5);
    for (let count = 0; count < 5_000; count++) {
      const text = draw(random) + draw(random);
      assertEquals(utf8Length(text), utf8(text).length, text);
    }
  });
});

describe("isKvKey()", () => {
  it("accepts 1 to 32,768 bytes", () => {
    for (
      const key of [
        "a",
        "\u0000",
        "x".repeat(32_768),
        "é".repeat(16_384),
        "鍵".repeat(10_922),
        "\u{1f600}".repeat(8_192),
        "__proto__",
        "\ufeffa",
      ]
    ) {
      assert(isKvKey(key), key.slice(0, 10));
    }
  });

  it("rejects empty, oversized, reserved and non-canonical keys", () => {
    for (
      const key of [
        "",
        lockKey("a"),
        "a\udc00",
        "\udc41",
        "\udcff".repeat(32_769),
        "x".repeat(32_769),
        "é".repeat(16_384) + "x",
        "鍵".repeat(10_923),
        "\u{1f600}".repeat(8_192) + "x",
        "a\ud800",
        "\udc00\ud800",
      ]
    ) {
      assert(!isKvKey(key), key.slice(0, 10));
    }
  });
});
