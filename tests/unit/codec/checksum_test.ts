import { describe, it } from "node:test";
import { sha256 as portableSha256 } from "@noble/hashes/sha2.js";
import { assertEquals } from "@std/assert";
import { crc32, portableCrc32, sha256 } from "../../../src/codec/checksum.ts";

for (const checksum of [crc32, portableCrc32]) {
  describe(`${checksum.name}()`, () => {
    it("returns the published check value", () => {
      const digits = new TextEncoder().encode("123456789");
      assertEquals(checksum(digits, 0), 0xcbf43926);
    });

    it("can be computed incrementally", () => {
      const bytes = Uint8Array.from({ length: 1_000 }, (_, at) => at * 7);
      for (const at of [0, 1, 300, 1_000]) {
        const seed = checksum(bytes.slice(0, at), 0);
        assertEquals(checksum(bytes.slice(at), seed), portableCrc32(bytes, 0));
      }
    });
  });
}

it("sha256() returns the same plain array, whichever code computes it", () => {
  const all = Uint8Array.from({ length: 600 }, (_, at) => at * 7);
  for (let length = 0; length < all.length; length++) {
    const bytes = all.subarray(1, 1 + length);
    const digest = sha256(bytes);
    assertEquals(digest, portableSha256(bytes));
    assertEquals(digest.constructor, Uint8Array);
  }
});
