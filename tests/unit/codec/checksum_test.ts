import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { crc32, portableCrc32 } from "../../../src/codec/checksum.ts";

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
