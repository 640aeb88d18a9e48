import { describe, it } from "node:test";
import { assert } from "@std/assert";
import { isSameBytes } from "../../../src/util/bytes.ts";

describe("isSameBytes", () => {
  it("notices a difference in any byte, at any alignment", () => {
    for (const length of [1, 255, 256, 257, 258, 259]) {
      const one = Uint8Array.from({ length }, (_, at) => at);
      const other = Uint8Array.of(9, ...one, 9).subarray(1, -1);
      assert(isSameBytes(one, other));
      assert(!isSameBytes(one.subarray(0, -1), other));
      for (let at = 0; at < length; at++) {
        assert(!isSameBytes(one.with(at, at + 1), other), `${at} of ${length}`);
      }
    }
  });
});
