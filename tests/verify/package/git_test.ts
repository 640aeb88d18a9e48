/** Installs the git URL with the package managers that compile it. */
import { symlinkSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { before, describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { VERSION } from "../../../tools/packages.ts";
import { findBun } from "../../../tools/programs.ts";
import { shell } from "../../support/e2e/docs/executables.ts";
import {
  commitWorkingTree,
  counterProject,
  IMPORT_ALL,
  installCommands,
} from "../../support/e2e/docs/install.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

// Bun's scripts call it by name, which its npm package does not give the file.
const programs = temporaryDirectory();

function runIn(project: string, script: string): Promise<string> {
  const commands = script.replace(/^pnpm /gm, "npx -y pnpm@12.31.0 ");
  return shell(project, `PATH="${programs}:$PATH"\n${commands}`);
}

before(() => symlinkSync(findBun(), `${programs}/bun`));

describe("A project that adds the git URL", () => {
  for (const manager of ["npm", "pnpm", "Bun"] as const) {
    it(`runs the counter and balsa on Node, and passes tsc, with ${manager}`, async () => {
      const project = await counterProject("counter.mts");
      const run = (script: string) => runIn(project, script);
      await writeFile(`${project}/package.json`, "{}");
      await run(`${manager.toLowerCase()} add typescript@7 @types/node@26`);
      await run(installCommands(manager));
      await writeFile(`${project}/all.mts`, IMPORT_ALL);
      await run("node all.mts");
      assertEquals(await run("node counter.mts"), "42");
      assertEquals(await run("npx --no -- balsa --version"), VERSION);
      await run("npx tsc --noEmit --strict --module nodenext *.mts");
    });
  }

  it("is refused by pnpm unless the build is allowed", async () => {
    const project = temporaryDirectory();
    await writeFile(`${project}/package.json`, "{}");
    const add = `pnpm add git+file://${commitWorkingTree()}`;
    await assertRejects(() => runIn(project, add), Error, "allowBuilds");
  });
});
