import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  formatSelector,
  parseSelector,
} from "../../../src/util/group_selector.ts";

describe("parseSelector()", () => {
  it("reads the numbers that a recovered catalog issues", () => {
    for (const group of [1, 1_000_001, 1_799_159_315_000_003, 4e15]) {
      assertEquals(parseSelector(formatSelector(group, true), true), group);
    }
  });

  it("takes a number that is not exact for a name", () => {
    const text = "number:9007199254740993";
    assertEquals(parseSelector(text, true), text);
  });
});
