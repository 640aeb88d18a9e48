import { describe, it } from "node:test";
import { assertEquals, assertStrictEquals } from "@std/assert";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import {
  readRequestHeader,
  withoutRequestHeader,
  withRequestHeader,
} from "../../../src/codec/request_header.ts";

const COMMAND = encodeCbor(["a"]);

describe("the request header", () => {
  it("matches the golden bytes and round-trips", () => {
    const header = { member: 258, requestId: Number.MAX_SAFE_INTEGER };
    const entry = withRequestHeader(COMMAND, header);
    assertEquals(
      [...entry],
      [0x50, ...[0, 0, 0, 0, 0, 0, 1, 2], ...[
        0,
        0x1f,
        0xff,
        0xff,
        0xff,
        0xff,
        0xff,
        0xff,
      ], ...COMMAND],
    );
    assertEquals(readRequestHeader(entry), header);
    assertEquals(withoutRequestHeader(entry), COMMAND);
  });

  it("is not detected in entries without one", () => {
    for (const data of [COMMAND, new Uint8Array(0), new Uint8Array([0x50])]) {
      assertEquals(readRequestHeader(data), undefined);
      assertStrictEquals(withoutRequestHeader(data), data);
    }
  });
});
