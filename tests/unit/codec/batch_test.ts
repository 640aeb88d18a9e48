import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { OMITTED } from "../../../src/codec/batch.ts";
import { encodeCbor } from "../../../src/codec/cbor.ts";

describe("the outcome of a refused call", () => {
  // A member that expects another field name takes a refusal for a success.
  // The names are in hex, so that a search and replace cannot update them.
  it("keeps its format in the log", () => {
    assertEquals(
      encodeCbor(OMITTED).toHex(),
      "a2677265667573656469666f7262696464656e676d65737361676560",
    );
  });
});
