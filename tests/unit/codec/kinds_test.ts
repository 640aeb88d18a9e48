import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import { NEW_NAME } from "../../../src/codec/kinds/name.ts";
import { describeRefusal } from "../../../src/codec/kinds/slips.ts";
import { decodeText } from "../../../src/codec/kinds/text.ts";

describe("decodeText", () => {
  it("drops a byte order mark", () => {
    assertEquals(decodeText(Buffer.from("\ufeffé"), "it"), "é");
  });

  it("refuses UTF-16", () => {
    assertThrows(
      () => decodeText(Buffer.from("\ufeff{}", "utf16le"), "the file"),
      TypeError,
      "the file is not UTF-8 text",
    );
  });
});

describe("A new name", () => {
  it("is refused with the cause of its slip", () => {
    for (
      const [text, cause] of [
        ["", "is empty"],
        ["acme\r", "carriage return"],
        ["\ufeffacme", "invisible"],
        ["acme ", "space"],
        ['"acme"', "quotes"],
      ] as const
    ) assertStringIncludes(describeRefusal(NEW_NAME, text) ?? "", cause);
  });

  it("may have spaces, apostrophes and any script inside", () => {
    for (const text of ["Acme Ltd", "Joe's", "-Qk7v", "東京", "👩‍💻"]) {
      assertEquals(describeRefusal(NEW_NAME, text), undefined);
    }
  });
});
