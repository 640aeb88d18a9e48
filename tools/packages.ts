/**
 * The packages of the workspace, from their `deno.json` files.
 *
 * @module
 */
import { globSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path/posix";

/** A package of the workspace. */
export interface Package {
  readonly name: string;
  readonly version: string;
  /** The folder, relative to the root. */
  readonly folder: string;
  /** The file of each entry point, relative to the folder. */
  readonly exports: Readonly<Record<string, string>>;
}

/** Returns the library, followed by the members of the workspace. */
export function readPackages(): readonly Package[] {
  const folders: readonly string[] = [".", ...readManifest(".").workspace];
  return folders.map((folder) => {
    const { exports, name, version } = readManifest(folder);
    return { name, version, folder, exports };
  });
}

/** Maps each specifier that users can import to its file. */
export function readEntryPoints(): ReadonlyMap<string, string> {
  return new Map(
    readPackages().flatMap(({ exports, folder, name }) =>
      Object.entries(exports).map((
        [path, file],
      ) => [join(name, path), join(folder, file)] as const)
    ),
  );
}

/** Lists the documents and examples that are published along with the code. */
export function listPublishedDocuments(): string[] {
  const patterns: readonly string[] = readManifest(".").publish.include;
  return globSync(patterns.flatMap((path) => [path, `${path}/**`]))
    .filter((path) => /^(?:docs|examples)\/|\.md$|^LICENSE$/.test(path))
    .filter((path) => statSync(path).isFile());
}

function readManifest(folder: string) {
  return JSON.parse(readFileSync(join(folder, "deno.json"), "utf8"));
}
