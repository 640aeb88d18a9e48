/** This file must not load the classic API of zod, which sets a global locale. */
import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import * as z from "zod/mini";
import { strictObject } from "../../../src/codec/compiled_object.ts";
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

describe("A compiled object schema", () => {
  const shape = { a: z.int(), b: z._default(z.string(), "b") };

  it("fills in defaults", () => {
    assertEquals(parseWith(strictObject(shape), { a: 1 }), { a: 1, b: "b" });
  });

  it("refuses unknown keys, and runs its checks", () => {
    const schema = strictObject(shape).check(
      z.refine(({ a }) => a > 0, "not positive"),
    );
    assertThrows(
      () => parseWith(schema, { a: 1, c: 2 }),
      Error,
      "Unrecognized key",
    );
    assertThrows(() => parseWith(schema, { a: 0 }), Error, "not positive");
  });
});
