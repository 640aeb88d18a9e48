import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import { fromJson, toExactJson, toJson } from "../../../src/codec/json.ts";

describe("Plain data as JSON", () => {
  it("survives a round trip, also if it looks like a tag", () => {
    const value = [
      [null, undefined, true, "\ud800", 1.5, -0, NaN, -Infinity, -(2n ** 70n)],
      [new Date(1), new Date(-1e14), new Uint8Array(20_000).fill(255)],
      new Map([[1n, new Set([new Date(0)])]]),
      [{ $date: "x" }, { $$set: 1, $map: 2, $ref: 3 }],
    ];
    const text = JSON.stringify(toExactJson(value));
    assertEquals(fromJson(JSON.parse(text)), value);
    assertEquals(
      JSON.stringify(toJson(value)),
      text.replace(`{"$number":"-0"}`, "0"),
    );
  });

  it("refuses other values", () => {
    for (const value of [/x/, () => {}, Symbol(), new Date(NaN)]) {
      assertThrows(() => toJson({ value }));
    }
  });

  it("refuses malformed tags, __proto__ and deep nesting", () => {
    const texts = [
      `{"$date":"2030-01-01T00:00:00"}`,
      `{"$date":"2030-13-01"}`,
      `{"$bigint":"${"9".repeat(10_001)}"}`,
      `{"$bytes":"*"}`,
      `{"$map":[1]}`,
      `{"$set":[],"a":1}`,
      `{"a":{"__proto__":{}}}`,
      "[".repeat(300) + "]".repeat(300),
    ];
    for (const text of texts) assertThrows(() => fromJson(JSON.parse(text)));
  });
});
