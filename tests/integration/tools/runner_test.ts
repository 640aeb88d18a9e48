/** Tests that the tasks cannot report a failed or skipped check as passed. */
import { spawnSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import process from "node:process";
import { afterEach, before, beforeEach, describe, it, mock } from "node:test";
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { chooseConfig } from "../../../tools/choose_config.ts";
import { findBun } from "../../../tools/programs.ts";
import { runSteps } from "../../support/runner/progress.ts";
import { type Counts, NO_COUNTS } from "../../support/runner/report.ts";
import type { Step } from "../../support/runner/steps.ts";
import { findTests, RUNTIME_FOLDERS } from "../../support/runner/tiers.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const MIXED_RESULTS = `
describe("outer", () => {
  it("passes", () => {});
  it("is skipped", { skip: true }, () => {});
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

const PASSES = `it("passes", () => {});`;

/** Mistakes after which at least one runtime reports success by itself. */
const SILENT_FAILURES = {
  "a test exits": `${PASSES} it("exits", () => process.exit(0));`,
  "a file throws while loading": `${PASSES} throw new Error("the cause");`,
  "a file has no tests": "",
  "a test leaves a rejection behind":
    `it("leaks", () => void setTimeout(() => Promise.reject(new Error("the cause")), 5));`,
  "a rejection surfaces between two tests": `it("leaks", () => {
    setTimeout(() => Promise.reject(new Error("the cause")), 5);
    for (const end = Date.now() + 20; Date.now() < end;);
  });`,
};

function runTask(task: string, source: string, ...flags: string[]) {
  const file = join(temporaryDirectory(), "sample_test.ts");
  const imports = `import { after, describe, it } from "node:test";`;
  writeFileSync(file, imports + source);
  return spawnSync(process.execPath, ["task", task, file, ...flags]);
}

for (const task of ["test", "test:bun", "test:node"]) {
  describe(`deno task ${task}`, () => {
    // The runs inherit the path, instead of each starting npx.
    if (task === "test:bun") before(() => void findBun());

    function assertFails(source: string, totals: string): void {
      const { status, stdout, stderr } = runTask(task, source);
      assertStringIncludes(`${stdout}${stderr}`, "the cause");
      assertEquals(`${stdout}`.trimEnd().split("\n").at(-1), totals);
      assertEquals(status, 1);
    }

    it("counts each test once and shows the failures", () =>
      assertFails(MIXED_RESULTS, "1 passed, 1 failed, 1 skipped"));

    it("fails if only a hook fails", () =>
      assertFails(FAILING_HOOK, "1 passed, 1 failed, 0 skipped"));

    for (const [mistake, source] of Object.entries(SILENT_FAILURES)) {
      it(`fails if ${mistake}`, () => {
        const { status, stdout } = runTask(task, source);
        assertStringIncludes(
          `${stdout}`,
          source.includes("the cause") ? "the cause" : "FAILED",
        );
        assertEquals(status, 1);
      });
    }

    it("passes with a filter only if a test matches", () => {
      const flag = task === "test" ? "--filter" : "--test-name-pattern";
      assertEquals(runTask(task, PASSES, `${flag}=passes`).status, 0);
      assertEquals(runTask(task, PASSES, `${flag}=other`).status, 1);
    });
  });
}

describe("the lists of test files", () => {
  it("do not stop the runner if their files are deleted", () => {
    const cwd = temporaryDirectory();
    for (const root of ["tests", "contrib/etcd/tests"]) {
      mkdirSync(join(cwd, root), { recursive: true });
    }
    // This program loads both the tiers and the steps.
    const program = resolve("tests/support/runner/verify.ts");
    const args = [
      "run",
      "-A",
      "-c",
      resolve(chooseConfig()),
      program,
      "--list",
    ];
    const { status, stderr } = spawnSync(process.execPath, args, { cwd });
    assertEquals(status, 0, `${stderr}`);
  });

  it("report a missing file that a step names as a failure", () => {
    const script =
      `import { runTests } from "./tests/support/runner/runtimes.ts";
      console.log(JSON.stringify(await runTests("deno", ["missing_test.ts"])));`;
    const { stdout } = spawnSync(process.execPath, ["eval", script]);
    assertStringIncludes(`${stdout}`, `"failed":1`);
  });

  it("refuse an old Node before they run a test on it", () => {
    const PATH = temporaryDirectory();
    writeFileSync(join(PATH, "node"), "#!/bin/sh\necho v8.17.0", {
      mode: 0o755,
    });
    for (const suite of ["node", "e2e"]) {
      const { status, stderr } = spawnSync(process.execPath, [
        ...["run", "-A", "tests/support/runner/run_tests.ts", suite],
        suite === "node" ? "tests/unit/util" : "tests/e2e/leaks",
      ], { env: { ...process.env, PATH } });
      assertEquals(status, 2);
      assertStringIncludes(`${stderr}`, "or later, but the PATH has 8.17.0");
    }
  });

  // A renamed folder would otherwise silently stop running on Bun and Node.
  it("name only folders with tests that Bun and Node can run", () => {
    const empty = RUNTIME_FOLDERS.filter((folder) =>
      findTests("bun", [folder]).length === 0
    );
    assertEquals(empty, []);
  });
});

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
