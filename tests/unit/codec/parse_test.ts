/** This file must not load the classic API of zod, which sets a global locale. */
import { describe, it } from "node:test";
import { assertThrows } from "@std/assert";
import * as z from "zod/mini";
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
