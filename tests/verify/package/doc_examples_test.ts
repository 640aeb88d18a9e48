/** Runs the examples of the doc comments in a project that has the npm package. */
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { before, describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { buildNpmPackage } from "../../../tools/build_npm.ts";
import { findBun } from "../../../tools/programs.ts";
import {
  EXAMPLE_PACKAGES,
  readDocExamples,
} from "../../support/runner/code_blocks.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const RUNTIMES = {
  "Deno": () => [process.execPath, "run", "-A"],
  "Bun": () => [findBun(), "--no-install"],
  "Node": () => ["node"],
};

describe("The examples in doc comments", () => {
  const project = temporaryDirectory();
  const examples = readDocExamples();

  /** Returns the output of a command that fails or does not end. */
  function failureOf([command = "", ...args]: string[]): string | undefined {
    const { signal, status, stderr, stdout } = spawnSync(command, args, {
      cwd: project,
      // The examples leave their data directories behind.
      env: { ...process.env, TMPDIR: project },
      encoding: "utf8",
      timeout: 120_000,
      killSignal: "SIGKILL",
    });
    if (status === 0) return undefined;
    return `${args.at(-1)} ended with ${status ?? signal}: ${stdout}${stderr}`;
  }

  before(() => {
    writeFileSync(join(project, "package.json"), '{ "type": "module" }');
    for (const { code, name } of examples) {
      writeFileSync(join(project, name), code);
      // Bun would serve the default export of a Worker if it were the main module.
      writeFileSync(join(project, `${name}.mjs`), `import "./${name}";`);
    }
    const install = ["npm", "install", "--no-audit", "--prefer-offline"];
    const packages = [buildNpmPackage(project), ...EXAMPLE_PACKAGES];
    assertEquals(failureOf([...install, ...packages]), undefined);
  });

  for (const [runtime, findCommand] of Object.entries(RUNTIMES)) {
    it(`run to their end on ${runtime}`, () => {
      const command = findCommand();
      const failures = examples
        .flatMap(({ name }) => failureOf([...command, `${name}.mjs`]) ?? []);
      assertEquals(failures, []);
    });
  }
});
