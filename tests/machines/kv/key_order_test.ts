import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  fromSortKey,
  isKvKey,
  toSortKey,
  utf8Length,
} from "../../../src/machines/kv/key_order.ts";
import { utf8 } from "../../rsm/support.ts";
import { below, seededRandom } from "../../support/random.ts";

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

  it("does not change keys that contain neither surrogates nor high code units", () => {
    assertEquals(toSortKey("plain/ключ/鍵"), "plain/ключ/鍵");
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
  it("accepts 1 to 1024 bytes of well-formed text", () => {
    for (
      const key of [
        "a",
        "\u0000",
        "x".repeat(1024),
        "é".repeat(512),
        "鍵".repeat(341),
        "\u{1f600}".repeat(256),
        "__proto__",
      ]
    ) {
      assert(isKvKey(key), key.slice(0, 10));
    }
  });

  it("rejects empty, too long and ill-formed text, and a byte order mark", () => {
    for (
      const key of [
        "",
        "\ufeffa",
        "x".repeat(1025),
        "é".repeat(512) + "x",
        "鍵".repeat(342),
        "\u{1f600}".repeat(256) + "x",
        "a\ud800",
        "\udc00\ud800",
      ]
    ) {
      assert(!isKvKey(key), key.slice(0, 10));
    }
  });
});
