/**
 * The published package, from `deno.json`.
 *
 * @module
 */
import { globSync, statSync } from "node:fs";
import { join } from "node:path/posix";
import manifest from "../deno.json" with { type: "json" };

/** The version of the library. */
export const VERSION: string = manifest.version;

/** Maps each specifier that users can import to its file. */
export function readEntryPoints(): ReadonlyMap<string, string> {
  return new Map(
    Object.entries(manifest.exports)
      .map(([path, file]) => [join(manifest.name, path), join(file)]),
  );
}

/** Lists the documents and examples that are published along with the code. */
export function listPublishedDocuments(): string[] {
  const patterns = manifest.publish.include;
  return globSync(patterns.flatMap((path) => [path, `${path}/**`]))
    .filter((path) => /^(?:docs|examples)\/|\.md$|^LICENSE$/.test(path))
    .filter((path) => statSync(path).isFile());
}
