/** The first seeds of `deno task verify model`, in a process with a virtual event loop. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import { denoRun } from "../../../support/runner/jobs.ts";

async function runSeeds(...options: string[]): Promise<string> {
  const [command = "", ...args] = denoRun(
    "tests/support/machines/model/main.ts",
    ...options,
  );
  const child = spawn(command, args, { stdio: ["ignore", "pipe", "inherit"] });
  let output = "";
  child.stdout.setEncoding("utf8").on("data", (text: string) => {
    output += text;
    // `deno task mutants` takes a long silence for a hang.
    if (text.includes("runs to go")) console.log(text.trimEnd());
  });
  const [status] = await once(child, "close");
  assertEquals(status, 0, output);
  return output;
}

describe("a model-based run", () => {
  it("keeps all rules, and reaches every action and state", async () => {
    assertStringIncludes(
      await runSeeds("--seeds", "1..28"),
      "28 runs are clean",
    );
  });

  it("depends only on its seed", async () => {
    assertEquals(await runSeeds("--seed", "2"), await runSeeds("--seed", "2"));
  });
});
