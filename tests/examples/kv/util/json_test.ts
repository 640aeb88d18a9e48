import { assertThrows } from "@std/assert";
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { parseJson } from "../../../../contrib/etcd/util/json.ts";

describe("parseJson()", () => {
  it("parses each name only once, even if it is followed by many colons", () => {
    // The second colon has no name before it. If the parser used the first name
    // again, it would report too many fields instead.
    const text = `"a"${":".repeat(10_001)}`;
    assertThrows(() => parseJson(Buffer.from(text)), SyntaxError);
  });
});
