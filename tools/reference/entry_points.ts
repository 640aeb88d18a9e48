/**
 * The entry points whose doc comments mark them as experimental.
 *
 * @module
 */
import { isExperimental } from "../module_doc.ts";
import { readEntryPoints } from "../packages.ts";
import { code } from "./markdown.ts";

export function experimentalList(): string {
  return [...readEntryPoints()].filter(([, file]) => isExperimental(file))
    .map(([specifier]) => `- ${code(specifier)}`).sort().join("\n");
}
