/** Compiles the programs of the docs with Bun, from the built package. */
import { renameSync, rmSync } from "node:fs";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { findBun } from "../../../tools/programs.ts";
import {
  findCommands,
  setupCommands,
  shell,
  testExecutables,
} from "../../support/e2e/docs/executables.ts";
import { vendorPackage } from "../../support/e2e/docs/install.ts";
import { writeWorkerProgram } from "../../support/e2e/docs/workers.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

function run(project: string, commands: string): Promise<string> {
  vendorPackage(project);
  const script = commands.replace("bun add", "echo {} > package.json\n$&")
    .replace(/^bun /gm, `"${findBun()}" `);
  return shell(project, script);
}

describe("the tutorial's Bun executables", () => testExecutables("bun", run));

describe("the multi-Raft guide's Bun executable", () => {
  it("runs a WorkerHost without its sources", async () => {
    const [project, server] = [temporaryDirectory(), temporaryDirectory()];
    await run(project, setupCommands("bun"));
    await writeWorkerProgram(project);
    await run(project, findCommands("docs/guides/hosts.md", "bun build"));
    renameSync(`${project}/main`, `${server}/main`);
    rmSync(project, { recursive: true });
    assertEquals(await shell(server, "PATH=; ./main; ./main"), "3 0\n6 0");
  });
});
