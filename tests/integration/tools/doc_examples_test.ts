/** `tests/verify/package/doc_examples_test.ts` runs the examples on each runtime. */
import { isBuiltin } from "node:module";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { readEntryPoints } from "../../../tools/packages.ts";
import {
  type CodeBlock,
  EXAMPLE_PACKAGES,
  readDocExamples,
} from "../../support/runner/code_blocks.ts";

const SPECIFIER = /(?<=\b(?:from |import |import\()")[^"]+/g;

function isInstalled(specifier: string): boolean {
  if (specifier.startsWith("node:")) return isBuiltin(specifier);
  // npm has this entry point only as a command.
  if (specifier === "@balsa/raft/cli") return false;
  return readEntryPoints().has(specifier) ||
    EXAMPLE_PACKAGES.some((name) => `${specifier}/`.startsWith(`${name}/`));
}

describe("the examples in doc comments", () => {
  const examples = readDocExamples();

  function assertNone(find: (example: CodeBlock) => readonly string[]): void {
    assert(examples.length > 0);
    const found = examples.flatMap((example) => {
      const code = example.code.replace(/(?:^| )\/\/ .*/gm, "");
      return find({ ...example, code }).map((it) => `${example.place}: ${it}`);
    });
    assertEquals(found, []);
  }

  it("are all run", () => {
    assertNone(({ isIgnored }) => isIgnored ? ["ignore"] : []);
  });

  it("import only what a user has installed", () => {
    assertNone(({ code }) =>
      code.match(SPECIFIER)?.filter((it) => !isInstalled(it)) ?? []
    );
  });

  it("use no global that is missing in one of the runtimes", () => {
    assertNone(({ code }) => code.match(/\b(?:Deno|Bun)\.\w+/g) ?? []);
  });
});
