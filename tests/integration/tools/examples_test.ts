/** Checks that every example has a row in its index, a task and a test. */
import { existsSync, globSync, readdirSync, readFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { EXAMPLES } from "../../../tools/run_example.ts";

/** The test that runs each example as a program. */
const TESTS: Readonly<Record<string, string>> = {
  "counter.ts": "tests/e2e/examples/examples_test.ts",
  "durable_objects": "tests/e2e/durable_object/group_test.ts",
  "etcd_copy.ts": "contrib/etcd/tests/verify/etcd/clients_test.ts",
  "groups.ts": "tests/e2e/examples/examples_test.ts",
  "job_queue": "tests/verify/examples/job_queue/life_test.ts",
  "kv": "tests/e2e/examples/kv/example_test.ts",
  "leader_job.ts": "tests/e2e/examples/examples_test.ts",
  "simulation.ts": "tests/e2e/examples/examples_test.ts",
  "sqlite": "tests/verify/sqlite/example_test.ts",
  "two_servers_and_a_witness": "tests/e2e/durable_object/witness_test.ts",
};

// Running an example from this folder leaves its data directory here.
const examples = readdirSync("examples")
  .filter((name) => !/^\.|^README\.md$|data$/.test(name))
  .sort();

function taskOf(example: string): string {
  return example === "kv" ? "kv" : `example ${example.replace(/\.ts$/, "")}`;
}

describe("every example", () => {
  it("has a row with its task in examples/README.md", () => {
    const rows = readFileSync("examples/README.md", "utf8")
      .matchAll(/^\| \[.*?\]\(([^/)]+).*`deno task (kv|example \w+)/gm);
    assertEquals(
      [...rows].map(([, example, task]) => [example, task]).sort(),
      examples.map((example) => [example, taskOf(example)]),
    );
  });

  it("is run by its task", () => {
    for (const example of examples.filter((name) => name !== "kv")) {
      const programs = EXAMPLES.get(example.replace(/\.ts$/, ""))?.([]) ?? [];
      assertStringIncludes(JSON.stringify(programs), `examples/${example}`);
    }
  });

  it("has a test", () => {
    assertEquals(Object.keys(TESTS), examples);
    for (const [example, test] of Object.entries(TESTS)) {
      const path = `examples/${example}`;
      assert(readFileSync(test, "utf8").includes(path), `${test}: no ${path}`);
    }
  });

  it("has a README if it is a folder", () => {
    const folders = examples.filter((name) => !name.endsWith(".ts"));
    const hasReadme = (name: string) =>
      existsSync(`examples/${name}/README.md`);
    assertEquals(folders.filter(hasReadme), folders);
  });
});

describe("the key-value example", () => {
  it("has at most 1,200 lines", () => {
    const code = globSync("examples/kv/**/*.ts")
      .map((path) => readFileSync(path, "utf8")).join("");
    const lines = code.trimEnd().split("\n").length;
    assert(lines <= 1200, `${lines} lines`);
  });
});
