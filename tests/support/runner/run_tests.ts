/**
 * `deno task test [PATH…] [--flag[=value]…]` and its `test:*` variants. Paths
 * replace the task's default files, and flags go to the runtime's test runner.
 *
 * @module
 */
import { existsSync } from "node:fs";
import process from "node:process";
import { findBun } from "../../../tools/programs.ts";
import { finish, refuse } from "./jobs.ts";
import { runTests } from "./runtimes.ts";
import { dependsOnRuntime, findTests, findTier } from "./tiers.ts";

const [suite, ...args] = process.argv.slice(2);
const runtime = suite === "bun" || suite === "node" ? suite : "deno";
const flags = args.filter((arg) => arg.startsWith("-"));
const paths = args.filter((arg) => !arg.startsWith("-"));

for (const path of paths) {
  if (!existsSync(path)) {
    refuse(
      `Cannot find "${path}". If it is a flag's value, write --flag=value`,
    );
  }
  if (findTests(runtime, [path]).length === 0) {
    refuse(`Cannot test ${path}: it has no tests that run on ${runtime}`);
  }
}

const isDefault = (file: string) =>
  runtime === "deno" ? findTier(file) === suite : dependsOnRuntime(file);
const files = paths.length > 0
  ? findTests(runtime, paths)
  : findTests(runtime).filter(isDefault);
if (suite === "e2e" && paths.length === 0) {
  // The tests inherit the path, instead of each searching for it.
  findBun();
}
finish(await runTests(runtime, files, { flags }));
