import { readFile, writeFile } from "node:fs/promises";
import { join, resolve } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const KIT = "tests/integration/verify/conformance/cases";

interface Run {
  readonly code: number;
  readonly lines: readonly string[];
  readonly errors: string;
}

async function conformance(...words: readonly string[]): Promise<Run> {
  const output = await new Deno.Command(Deno.execPath(), {
    args: [
      "run",
      "-A",
      "--no-check",
      "tests/verify/conformance/main.ts",
      ...words,
    ],
    env: { NO_COLOR: "1" },
  }).output();
  const decoder = new TextDecoder();
  return {
    code: output.code,
    lines: decoder.decode(output.stdout).trim().split("\n"),
    errors: decoder.decode(output.stderr),
  };
}

describe("deno task conformance", () => {
  it("exits with 0 and prints the totals if all cases pass", async () => {
    const { code, lines } = await conformance(resolve(KIT));
    assertEquals(lines, ["24 passed, 0 failed"]);
    assertEquals(code, 0);
  });

  it("prints one line for each failed case and exits with 1", async () => {
    const folder = temporaryDirectory();
    const text = await readFile(`${KIT}/changes.txt`, "utf8");
    const changed = text.replaceAll("voters=(6)", "voters=(7)");
    assert(changed !== text);
    await writeFile(join(folder, "changes.txt"), changed);
    const { code, lines } = await conformance(folder);
    assertEquals(code, 1);
    for (const line of lines.slice(0, -1)) {
      assert(line.startsWith("FAILED changes.txt"), line);
      assert(line.includes("expected") && line.includes("found"), line);
    }
    assertEquals(lines.slice(2), ["2 passed, 2 failed"]);
  });

  it("exits with 2 and says why if the folder or an argument is wrong", async () => {
    const mistakes = [
      [[], "DIR, its folder, is missing"],
      [["nowhere"], "there is no folder"],
      [[KIT, "--level", "9"], 'the level is "9"'],
    ] as const;
    for (const [words, reason] of mistakes) {
      const { code, errors } = await conformance(...words);
      assertEquals(code, 2);
      assert(errors.startsWith("Cannot ") && errors.includes(reason), errors);
    }
  });
});
