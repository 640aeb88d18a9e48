/** This file must not load the classic API of zod, which sets a global locale. */
import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import * as z from "zod/mini";
import { list } from "../../../src/codec/schema.ts";
import { parseWith } from "../../../src/codec/parse.ts";
import { parseKvCommand } from "../../../src/machines/kv/schema.ts";

describe("A zod/mini validation error", () => {
  it("says what was expected and what was found", () => {
    const mismatch = "expected number, received string";
    assertThrows(() => parseWith(z.number(), "1"), Error, mismatch);
    assertThrows(
      () => parseKvCommand({ type: "grant", ttlMs: "1" }),
      TypeError,
      mismatch,
    );
  });
});

describe("list()", () => {
  it("generates code unless the application has set zod's jitless", () => {
    function generatesCode(config: { jitless: boolean }): boolean {
      const { jitless = false } = z.config();
      const original = Function;
      let hasGenerated = false;
      z.config(config);
      globalThis.Function = new Proxy(original, {
        construct(target, args) {
          hasGenerated = true;
          return new target(...args);
        },
      });
      try {
        assertEquals(z.validate(list(z.int(), 2), [1, "2"]), false);
        return hasGenerated;
      } finally {
        globalThis.Function = original;
        z.config({ jitless });
      }
    }
    assertEquals(generatesCode({ jitless: false }), true);
    assertEquals(generatesCode({ jitless: true }), false);
  });
});
