/** The first lives of `deno task verify lives`, which replace their event loop. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import { denoRun } from "../../../support/runner/jobs.ts";

async function runLives(...options: string[]): Promise<string> {
  const [command = "", ...args] = denoRun(
    "tests/support/machines/life/main.ts",
    ...options,
  );
  const child = spawn(command, args, { stdio: ["ignore", "pipe", "inherit"] });
  let output = "";
  child.stdout.setEncoding("utf8").on("data", (text: string) => {
    output += text;
    // `deno task mutants` takes a long silence for a hang.
    if (text.includes("lives to go")) console.log(text.trimEnd());
  });
  const [status] = await once(child, "close");
  assertEquals(status, 0, output);
  return output;
}

describe("the life of a service", () => {
  it("keeps all rules, and reaches every action and state", async () => {
    assertStringIncludes(
      await runLives("--seeds", "1..28"),
      "28 lives are clean",
    );
  });

  it("depends only on its seed", async () => {
    assertEquals(await runLives("--seed", "2"), await runLives("--seed", "2"));
  });
});
