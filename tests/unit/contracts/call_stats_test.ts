import { assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import {
  CallStats,
  MAX_CALL_NAMES,
} from "../../../src/contracts/call_stats.ts";

const ONE = { calls: 1, errors: 0, ms: 1, rows: 0, limitUsed: 0 };

describe("CallStats", () => {
  it("bounds the names of a kind, and loses no call", () => {
    const stats = new CallStats();
    for (let i = 0; i < 1_000; i++) stats.add("query", `q${i % 500}`, ONE, 0);
    const calls = stats.list().map(({ total }) => total.calls);
    assertEquals(calls, [...Array(MAX_CALL_NAMES).fill(2), 600]);
  });

  it("keeps an idle statement that has used over half of a limit", () => {
    const stats = new CallStats();
    stats.add("statement", "half", { ...ONE, limitUsed: 0.5 }, 0);
    stats.add("statement", "more", { ...ONE, limitUsed: 0.6 }, 0);
    stats.add("query", "q", ONE, 600_000);
    const kept = stats.list().filter(({ kind }) => kind === "statement");
    assertEquals(kept.map(({ name }) => name), ["more"]);
  });

  it("makes room for new statements, but keeps the totals of metrics", () => {
    const stats = new CallStats();
    for (let i = 0; i < 500; i++) stats.add("statement", `s${i}`, ONE, 0);
    for (let at = 0; at < 600_000; at += 1_000) {
      stats.add("query", "q", ONE, at);
    }
    stats.add("statement", "new", ONE, 599_000);
    assertEquals(
      stats.list().map((
        { name, slots, total },
      ) => [name, slots.size, total.calls]),
      [["new", 1, 1], ["(all statements)", 1, 501], ["q", 24, 600]],
    );
  });
});
