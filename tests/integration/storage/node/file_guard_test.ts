/** Tests when the files of a folder are checked (H143). */
import fs from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { watchFolders } from "../../../../storage/node/file_guard.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

/**
 * Returns the times at which a folder's files were checked, given a commit at
 * each of `times`. A negative time first adds a file.
 */
function findChecks(timestamp: number, times: readonly number[]): number[] {
  const folder = temporaryDirectory();
  fs.utimesSync(folder, timestamp, timestamp);
  const { now } = performance;
  const checks: number[] = [];
  const check = watchFolders([folder], () => checks.push(performance.now()));
  try {
    for (const time of times) {
      if (time < 0) fs.writeFileSync(join(folder, `${time}`), "");
      performance.now = () => Math.abs(time);
      check();
    }
  } finally {
    performance.now = now;
  }
  return checks;
}

describe("watchFolders", () => {
  it("checks until a change could no longer leave the same timestamp", () => {
    assertEquals(findChecks(1.5, [0, 1, 19, 20, 21, 22]), [0, 1, 19, 20]);
  });

  it("waits longer if timestamps have no fractions", () => {
    const checked = [0, 20, 21, 1_999, 2_000];
    assertEquals(findChecks(2, [...checked, 2_001]), checked);
  });

  it("checks again after a change, and after 50 ms without one", () => {
    const times = [0, 20, 69, 70, 71, -72, 73];
    assertEquals(findChecks(1.5, times), [0, 20, 70, 72, 73]);
  });
});
