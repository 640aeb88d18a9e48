/**
 * Checks that nothing stable depends on an experimental feature, whose API may
 * change in any release.
 */
import { globSync, readFileSync } from "node:fs";
import { dirname } from "node:path";
import { before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isExperimental } from "../../../tools/module_doc.ts";
import {
  type ModuleGraph,
  readModuleGraph,
} from "../../../tools/module_graph.ts";
import { readEntryPoints } from "../../../tools/packages.ts";

const ENTRY_POINTS = [...readEntryPoints()];
const EXPERIMENTAL = ENTRY_POINTS.filter(([, file]) => isExperimental(file));
const EXPERIMENTAL_PATHS = EXPERIMENTAL.map(([, file]) => `${dirname(file)}/`);

describe("Experimental features", () => {
  let graph: ModuleGraph;
  before(async () => void (graph = await readModuleGraph()));

  /** Lists the imports through which `roots` reach experimental code or types. */
  function findDependencies(roots: readonly string[]): string[] {
    assert(roots.length > 0);
    assertEquals(roots.filter((file) => !graph.files.includes(file)), []);
    const reached = new Set(roots);
    const found: string[] = [];
    for (const file of reached) {
      for (const { from, to } of graph.imports) {
        if (from !== file) continue;
        if (EXPERIMENTAL_PATHS.some((path) => to.startsWith(path))) {
          found.push(`${from} -> ${to}`);
        } else reached.add(to);
      }
    }
    return found;
  }

  it("are not imported by a stable entry point", () => {
    const stable = ENTRY_POINTS.map(([, file]) => file)
      .filter((file) => !isExperimental(file));
    assertEquals(findDependencies(stable), []);
  });

  it("are not imported by the examples that the README recommends", () => {
    const links = readFileSync("README.md", "utf8")
      .matchAll(/\]\((examples\/\w+)(?:\/README\.md|\.ts)/g);
    const files = [...links].flatMap(([, example]) =>
      globSync([`${example}.ts`, `${example}/**/*.ts`])
    );
    assertEquals(findDependencies(files), []);
  });

  it("are not imported in the README, the quick start or the tutorial", () => {
    const pages = [
      "README.md",
      "docs/getting-started/quick-start.md",
      "docs/getting-started/service.md",
    ];
    for (const page of pages) {
      const text = readFileSync(page, "utf8");
      const used = EXPERIMENTAL.filter(([name]) => text.includes(`"${name}"`));
      assertEquals(used, [], page);
    }
  });
});
