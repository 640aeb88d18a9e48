/**
 * Bundles the program of SQLite's worker threads into a string: `deno task fix`.
 * A path to a module would not survive the bundling of an application.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import process from "node:process";

/** The generated module, relative to the root. */
export const MODULE = "src/sqlite/thread_source.ts";

/** Returns the content that {@linkcode MODULE} must have. */
export function renderModule(): string {
  // Deno evaluates the source of a worker only as CommonJS.
  const source = execFileSync(process.execPath, [
    ...["bundle", "--quiet", "--format=cjs", "--minify"],
    "src/sqlite/thread_main.ts",
  ], { encoding: "utf8" });
  return `// deno-fmt-ignore-file
/**
 * The bundle of \`thread_main.ts\`. \`deno task fix\` generates this module.
 *
 * @module
 */
export const SOURCE: string = ${JSON.stringify(source)};
`;
}

if (import.meta.main) writeFileSync(MODULE, renderModule());
