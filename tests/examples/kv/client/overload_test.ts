import { assert } from "@std/assert";
import { describe, it } from "node:test";
import {
  BATCH_TYPE,
  encodeResponse,
} from "../../../../contrib/etcd/client/format.ts";
import { KvClient } from "../../../../contrib/etcd/client/mod.ts";
import { until } from "../../../support/waiting.ts";

describe("A client whose calls arrive faster than the responses", () => {
  it("refuses the excess long before its buffer is full", async () => {
    const body = encodeResponse({
      index: 1,
      outcomes: [{ type: "refused", code: "served", message: "" }],
    }).slice();
    const headers = { "content-type": BATCH_TYPE };
    const responders: (() => void)[] = [];
    const kv = new KvClient({
      endpoints: ["http://member"],
      timeoutMs: 100_000,
      fetch: () =>
        new Promise((resolve) =>
          responders.push(() => resolve(new Response(body, { headers })))
        ),
    });
    // Two such keys do not fit into one request.
    const key = "a".repeat(300_000);
    const codes: string[] = [];
    const call = () => kv.get(key).catch(({ code }) => codes.push(code));
    const { now } = performance;
    let skippedMs = 0;
    performance.now = () => now.call(performance) + skippedMs;
    try {
      for (let step = 0; step < 12; step++) {
        void call();
        void call();
        (await until(() => responders.shift()))();
        await until(() => codes.filter((it) => it === "served").length > step);
        skippedMs += 10_000;
      }
    } finally {
      performance.now = now;
    }
    await until(() => {
      responders.shift()?.();
      return codes.length === 24;
    });
    assert(codes.includes("overloaded"));
  });
});
