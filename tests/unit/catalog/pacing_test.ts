/** Tests that short waits of the catalog end promptly, and long ones stay cheap. */
import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import {
  batchPauseMs,
  pollDelayMs,
} from "../../../src/catalog/reconcile/pacing.ts";

const MAX_MS = 25;

/** Returns the points at which a wait checks a condition that holds from `end` on. */
function listChecks(end: number): number[] {
  const checks: number[] = [];
  for (let at = 0; at < end;) checks.push(at += pollDelayMs(at, MAX_MS));
  return checks;
}

it("notices a condition after at most half as long again", () => {
  for (let end = 1; end < 500; end++) {
    const late = (listChecks(end).at(-1) ?? NaN) - end;
    assert(late <= Math.min(MAX_MS, Math.max(1, end / 2)), `${end}: ${late}`);
  }
});

it("adds only a few checks to a long wait", () => {
  const extra = listChecks(400 * MAX_MS).length - 400;
  assert(extra <= 8, `${extra} more checks than at the longest interval`);
});

it("batches changes for longer when the backlog is larger, up to a limit", () => {
  assertEquals([0, 1, 9, 1_000].map(batchPauseMs), [1, 2, 10, 20]);
});
