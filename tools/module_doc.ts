/**
 * Reads the doc comment of a module.
 *
 * @module
 */
import { readFileSync } from "node:fs";

/** Returns the Markdown of a file's `@module` comment, or "" if it has none. */
export function readModuleDoc(file: string): string {
  const comment = /^\/\*\*\n(.*?)\*\//s.exec(readFileSync(file, "utf8"));
  const text = comment?.[1]?.replace(/^ \* ?/gm, "") ?? "";
  return /^@module$/m.test(text) ? text : "";
}

/** The paths whose code blocks `deno task check` runs. */
export const DOCUMENTED_PATHS: readonly string[] = [
  ...["mod.ts", "src", "storage", "transports"],
  ...["README.md", "CONTRIBUTING.md", "docs"],
];
