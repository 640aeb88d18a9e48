// @ts-check
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError, RaftError } from "../../../src/contracts/errors.ts";

describe("RaftError", () => {
  it("sends an HTTP client to another member only if that can help", () => {
    const expected = [
      ["stopped", true, 503],
      ["storageFailed", true, 503],
      ["changePending", true, 409],
      ["invalidCommand", false, 400],
      ["sessionExpired", false, 409],
      ["machineFailed", false, 500],
    ] as const;
    for (const [code, ...advice] of expected) {
      const { httpStatus, retryable } = new RaftError(code, "");
      assertEquals([retryable, httpStatus], advice, code);
    }
  });
});

describe("isRaftError()", () => {
  it("narrows the type of an error and of its code", () => {
    const error: unknown = new RaftError("timeout", "Cannot read");
    assert(isRaftError(error));
    assertEquals(isRaftError(error, "stopped"), false);
    if (isRaftError(error, "stopped")) return;
    // These lines compile only if the error can still have another code.
    assert(isRaftError(error, "timeout"));
    const code: "timeout" = error.code;
    assertEquals(code, "timeout");
  });

  it("refuses other values", () => {
    for (const value of [new Error("timeout"), null, { code: "timeout" }]) {
      assertEquals(isRaftError(value), false);
    }
  });
});
