/**
 * Installs a clone in the ways that need no build. Those that do are in
 * `tests/verify/package/install_test.ts`.
 */
import { writeFile } from "node:fs/promises";
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { VERSION } from "../../../tools/packages.ts";
import { findBun } from "../../../tools/programs.ts";
import { shell } from "../../support/e2e/docs/executables.ts";
import {
  counterProject,
  gitCommands,
  IMPORT_ALL,
  installCommands,
} from "../../support/e2e/docs/install.ts";

describe("A Deno project that links a clone", () => {
  // Deno checks a linked package with the compiler options of the project.
  it("type-checks with the default options, and runs the counter and balsa", async () => {
    const project = await counterProject("counter.ts");
    const run = (script: string) =>
      shell(project, script.replace(/^deno /gm, `"${Deno.execPath()}" `));
    await run(installCommands("Deno"));
    const all = `${IMPORT_ALL}import "@balsa/raft/cli";`;
    await writeFile(`${project}/all.ts`, all);
    await run("deno check all.ts counter.ts");
    assertEquals(await run("deno run -A counter.ts"), "42");
    assertEquals(await run("deno run -A @balsa/raft/cli --version"), VERSION);
  });
});

describe("A Bun project that adds the git URL, and blocks its script", () => {
  it("loads every entry point, and runs the counter and balsa", async () => {
    const project = await counterProject("counter.ts");
    const run = (script: string) =>
      shell(project, script.replace(/^bun /gm, `"${findBun()}" `));
    await writeFile(`${project}/package.json`, "{}");
    await run(gitCommands("Bun").replace(" --trust", ""));
    await writeFile(`${project}/all.ts`, IMPORT_ALL);
    await run("bun --no-install all.ts");
    assertEquals(await run("bun counter.ts"), "42");
    assertEquals(await run("bun x --bun balsa --version"), VERSION);
    const onNode = () => run("node node_modules/.bin/balsa --version");
    await assertRejects(onNode, Error, "bunx --bun balsa");
  });
});
