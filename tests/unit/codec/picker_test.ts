import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import * as fc from "fast-check";
import { createPicker, encodeCbor } from "../../../src/codec/cbor.ts";
import { property } from "../../support/core/properties/property.ts";
import { assertSameData, plainData } from "../../support/plain_data.ts";

function pick(value: unknown, names: string[]): Record<string, unknown> {
  return Object(createPicker(names)(encodeCbor(value)));
}

describe("createPicker", () => {
  it("omits other properties, even if a requested name occurs inside them", () => {
    const row = { x: { a: 1 }, y: "a", ab: 2, a: 3, z: 4 };
    assertEquals(pick(row, ["a", "a", "missing"]), { a: 3 });
  });

  it("finds properties among any plain data", async () => {
    const name = fc.constantFrom("", "a", "ab", "0", "length", "é", "\ud800");
    const row = fc.oneof(plainData, fc.dictionary(name, plainData));
    await property(
      fc.property(row, fc.array(name), (value, names) => {
        const picked = pick(value, names);
        for (const it of names) assertSameData(picked[it], Object(value)[it]);
      }),
      400,
    );
  });

  it("handles any number and size of properties", () => {
    const names = Array.from({ length: 30 }, (_, at) => `p${at}`);
    const row = Object.fromEntries(names.map((name, at) => [name, at]));
    for (const [at, name] of names.entries()) {
      assertEquals(pick(row, names.slice(0, at + 1))[name], at);
    }
    for (let length = 1_000; length < 1_040; length++) {
      const long = { a: "x".repeat(length), b: 1 };
      assertEquals(pick(long, ["a", "b"]), long);
    }
  });
});
