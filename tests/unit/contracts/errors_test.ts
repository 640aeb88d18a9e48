// @ts-check
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  actionError,
  actionOf,
  copyError,
  isRaftError,
  RaftError,
  reasonOf,
  toClause,
  withAction,
} from "../../../src/contracts/errors.ts";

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

describe("withAction()", () => {
  const cause = actionError("noLeader", "Cannot read", "no leader: none", {
    leader: null,
  });

  it("replaces the action, and keeps the reason and the details", () => {
    const error = withAction(cause, "Cannot purge", { outcome: "notAppended" });
    assertEquals(error.message, "Cannot purge: no leader: none");
    assertEquals([error.leader, error.outcome], [null, "notAppended"]);
    assert(error.cause === cause);
    assertEquals(actionOf(error), "Cannot purge");
    assertEquals(`${toClause(error)}`, "cannot purge: no leader: none");
  });

  it("quotes the whole message if its action is unknown", () => {
    const error = withAction(new RaftError("timeout", "A: b"), "Cannot purge");
    assertEquals(error.message, "Cannot purge: A: b");
  });

  it("uses the new message of a copy, not the old reason", () => {
    assertEquals(reasonOf(copyError(cause, { message: "Other" })), "Other");
  });

  it("adds no property that an application would see", () => {
    const plain = new RaftError(cause.code, cause.message, { leader: null });
    assertEquals({ ...cause }, { ...plain });
    assertEquals(Object.keys(cause), Object.keys(plain));
  });
});
