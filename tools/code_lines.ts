/**
 * Prints the size of the library. CI reports it, but sets no limit.
 *
 * @module
 */
import { globSync, readFileSync } from "node:fs";
import { loadedBy, readModuleGraph } from "./module_graph.ts";

const BLANK_OR_COMMENT = /^\s*(?:$|\/[/*]|\*(?:[ /]|$))/;

/** What a program imports to run a member with a disk and a network. */
const NODE = ["mod.ts", "storage/wal/mod.ts", "transports/tcp/mod.ts"];

/** Returns the lines of a file that are neither blank nor comments. */
export function readCodeLines(path: string): string[] {
  return readFileSync(path, "utf8").split("\n")
    .filter((line) => !BLANK_OR_COMMENT.test(line));
}

if (import.meta.main) {
  const production = globSync(["mod.ts", "{src,storage,transports}/**/*.*"])
    .map((path) => path.replaceAll("\\", "/"))
    .filter((path) => !/^src\/(?:simulator|testing)\//.test(path));
  const graph = await readModuleGraph();
  // Files that only declare types belong to a node too.
  const imports = graph.imports.map((edge) => ({ ...edge, isTypeOnly: false }));
  const imported = new Set(
    NODE.flatMap((entry) => [...loadedBy({ ...graph, imports }, entry)]),
  );
  const node = production.filter((path) => imported.has(path));
  const count = (paths: readonly string[]) =>
    paths.flatMap(readCodeLines).length.toLocaleString("en-US");
  console.log(
    `Code lines: ${count(production)} in production, ${count(node)} in a node`,
  );
}
