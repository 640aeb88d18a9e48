import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { withCounter } from "../../../support/rpc/served.ts";
import { EXPECTED, useCounter } from "../../../support/rpc/story.ts";

describe("A client over real sockets", () => {
  it("fails over, calls and watches", async () => {
    assertEquals(await withCounter(useCounter), EXPECTED);
  });
});
