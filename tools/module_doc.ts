/**
 * Reads the doc comment of a module.
 *
 * @module
 */
import { globSync, readFileSync } from "node:fs";

/** Returns the Markdown of a file's `@module` comment, or "" if it has none. */
export function readModuleDoc(file: string): string {
  const comment = /^\/\*\*\n(.*?)\*\//s.exec(readFileSync(file, "utf8"));
  const text = comment?.[1]?.replace(/^ \* ?/gm, "") ?? "";
  return /^@module$/m.test(text) ? text : "";
}

/** Whether a module's doc comment exempts it from the compatibility promise. */
export function isExperimental(file: string): boolean {
  return /^@experimental\b/m.test(readModuleDoc(file));
}

/** Lists the modules of the library, with forward slashes. */
export function listLibraryFiles(): string[] {
  return globSync(["mod.ts", "{src,storage,transports}/**/*.ts"])
    .map((path) => path.replaceAll("\\", "/")).sort();
}

/** The paths whose code blocks `deno task check` runs. */
export const DOCUMENTED_PATHS: readonly string[] = [
  ...["mod.ts", "src", "storage", "transports"],
  ...["README.md", "CONTRIBUTING.md", "docs"],
];
