/**
 * Checks docs/internals/hazards.md, which explains the hazard numbers in the code, for
 * example (H80), and the similar list of security tests.
 */
import { existsSync, readFileSync } from "node:fs";
import { before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { readSources, type SourceFile } from "../../../tools/module_graph.ts";

const page = "docs/internals/hazards.md";
const securityPage = "tests/security-tests.md";

/** The start of a table row, with the anchor and the number of a hazard. */
const row = /^\| <a id="h(\d+)"><\/a>H\1 +\|/gm;

let text: string;
let sources: readonly SourceFile[];

describe("The documentation", () => {
  before(async () => {
    const files = await readSources();
    text = files.find(({ path }) => path === page)?.text ?? "";
    sources = files.filter(({ path }) => path !== page);
  });

  it("explains every hazard that a file of the project mentions", () => {
    const explained = new Set(
      [...text.matchAll(row)].map(([, number]) => `H${number}`),
    );
    const missing: string[] = [];
    for (const { path, text } of sources) {
      for (const [hazard] of text.matchAll(/\bH\d{2,3}\b/g)) {
        if (!explained.has(hazard)) missing.push(`${hazard} in ${path}`);
      }
    }
    assertEquals(missing, []);
    assert(explained.size > 100, `${page} explains ${explained.size} hazards`);
  });

  it("explains each hazard once", () => {
    const numbers = [...text.matchAll(row)].map(([, number]) => number);
    assertEquals(numbers.length, new Set(numbers).size);
  });

  for (const [name, least] of [[page, 100], [securityPage, 40]] as const) {
    it(`${name} names only tests that exist`, () => {
      const named = [
        ...readFileSync(name, "utf8").matchAll(
          /`((?:contrib\/etcd\/)?tests\/[^`]+)`/g,
        ),
      ]
        .map(([, path = ""]) => path);
      assertEquals(named.filter((path) => !existsSync(path)), []);
      assert(named.length > least, `${name} names ${named.length} tests`);
    });
  }
});
