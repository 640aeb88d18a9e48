import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { firstFrom } from "../../../../examples/kv/etcd/keys.ts";

describe("firstFrom()", () => {
  const bytes = (text: string, ...more: readonly number[]) =>
    new Uint8Array([...new TextEncoder().encode(text), ...more]);

  it("returns the first valid key whose bytes are not below the given bytes", () => {
    const cases: readonly (readonly [Uint8Array, string | null])[] = [
      [bytes("a\ufffd"), "a\ufffd"],
      [bytes("a", 0xff), "b"],
      [bytes("a", 0xc3), "aÀ"],
      [bytes("a", 0xef, 0xbf), "a\uffc0"],
      [bytes("a", 0xed, 0xa0, 0x80), "a\ue000"],
      [bytes("a\u{10ffff}\u{10ffff}", 0xff), "b"],
      [bytes("\ud7ff", 0xff), "\ue000"],
      [bytes("\u{10ffff}", 0xff), null],
      [new Uint8Array(1024).fill(0xff), null],
      [bytes("\ufeffa"), "\ufeffa"],
    ];
    for (const [from, expected] of cases) {
      assertEquals(firstFrom(from), expected, `${from}`);
    }
  });
});
