/** Tests that the tasks cannot report a failed or skipped check as passed. */
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { afterEach, beforeEach, describe, it, mock } from "node:test";
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { runSteps } from "../runner/progress.ts";
import { type Counts, NO_COUNTS } from "../runner/report.ts";
import type { Step } from "../runner/steps.ts";
import { temporaryDirectory } from "../support/temporary_directory.ts";

const MIXED_RESULTS = `
describe("outer", () => {
  it("passes", () => {});
  it("is skipped", { skip: true }, () => {});
  it("exits", () => process.exit(0));
  describe("inner", () => {
    it("fails and leaks", () => {
      setInterval(() => {}, 100);
      throw new Error("the cause");
    });
  });
});`;

const FAILING_HOOK = `
describe("suite", () => {
  after(() => { throw new Error("the cause"); });
  it("passes", () => {});
});`;

for (const task of ["test", "test:bun", "test:node"]) {
  describe(`deno task ${task}`, () => {
    function assertFails(source: string, totals: string): void {
      const file = join(temporaryDirectory(), "sample_test.ts");
      const imports = `import { after, describe, it } from "node:test";`;
      writeFileSync(file, imports + source);
      const args = ["task", task, file];
      const { status, stdout, stderr } = spawnSync(process.execPath, args);
      assertStringIncludes(`${stdout}${stderr}`, "the cause");
      assertEquals(`${stdout}`.trimEnd().split("\n").at(-1), totals);
      assertEquals(status, 1);
    }

    it("counts each test once and shows the failures", () =>
      assertFails(MIXED_RESULTS, "1 passed, 2 failed, 1 skipped"));

    it("fails if only a hook fails", () =>
      assertFails(FAILING_HOOK, "1 passed, 1 failed, 0 skipped"));
  });
}

describe("deno task verify", () => {
  let folder: string;
  let runs: string[];
  beforeEach(() => {
    folder = temporaryDirectory();
    runs = [];
    mock.method(console, "log", () => {});
  });
  afterEach(() => mock.restoreAll());

  function step(name: string, counts: Partial<Counts> = { passed: 1 }): Step {
    const run = (seed: number) => {
      runs.push(`${name} ${seed}`);
      return Promise.resolve({ ...NO_COUNTS, ...counts });
    };
    return { name, description: "", run };
  }

  it("counts a skipped test as failed", async () => {
    const steps = [step("a", { passed: 2, skipped: 1 })];
    assertEquals(
      await runSteps(steps, { folder, seed: 1, resume: false }),
      { passed: 2, failed: 1, skipped: 0 },
    );
  });

  it("resumes the failed, interrupted and remaining steps with their seed", async () => {
    const steps = [step("a"), step("b"), step("c"), step("d")];
    await runSteps(steps, { folder, seed: 1, resume: false });
    const interrupted = steps.with(1, step("b", { failed: 1 }))
      .with(2, { ...step("c"), run: () => Promise.reject(new Error("stop")) });
    await assertRejects(() =>
      runSteps(interrupted, { folder, seed: 2, resume: false })
    );
    runs = [];
    const { passed } = await runSteps(steps, { folder, seed: 3, resume: true });
    assertEquals(runs, ["b 2", "c 2", "d 2"]);
    assertEquals(passed, 4);
  });
});
