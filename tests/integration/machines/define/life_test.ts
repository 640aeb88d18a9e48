/** The first lives of `deno task verify lives`, which replace their event loop. */
import { spawnSync } from "node:child_process";
import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import { denoRun } from "../../../support/runner/jobs.ts";

function runLives(...options: string[]): string {
  const [command = "", ...args] = denoRun(
    "tests/support/machines/life/main.ts",
    ...options,
  );
  const { status, stderr, stdout } = spawnSync(command, args, {
    encoding: "utf8",
  });
  assertEquals(status, 0, stdout + stderr);
  return stdout;
}

describe("the life of a service", () => {
  it("keeps all rules, and reaches every action and state", () => {
    assertStringIncludes(runLives("--seeds", "1..28"), "28 lives are clean");
  });

  it("depends only on its seed", () => {
    assertEquals(runLives("--seed", "2"), runLives("--seed", "2"));
  });
});
