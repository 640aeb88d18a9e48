/** Compiles the tutorial with Deno, from a link to this clone. */
import process from "node:process";
import { describe } from "node:test";
import { shell, testExecutables } from "../../support/e2e/docs/executables.ts";

function run(project: string, commands: string): Promise<string> {
  const script = commands.replace("PATH", process.cwd())
    .replace(/^deno /gm, `"${process.execPath}" `);
  return shell(project, script);
}

describe(
  "the tutorial's Deno executables",
  () => testExecutables("deno", run),
);
