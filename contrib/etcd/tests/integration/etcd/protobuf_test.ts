import { assertThrows } from "@std/assert";
import { describe, it } from "node:test";
import { EtcdError } from "../../../etcd/errors.ts";
import { decode } from "../../../etcd/protobuf.ts";

describe("decode() of the etcd messages", () => {
  it("refuses a message that repeats a nested message too often", () => {
    // An empty `request_range`, which is not a list.
    const bytes = new Uint8Array(50_000).map((_, at) =>
      at % 2 === 0 ? 0x0a : 0
    );
    assertThrows(
      () => decode("RequestOp", bytes),
      EtcdError,
      "too many operations in txn request",
    );
  });
});
