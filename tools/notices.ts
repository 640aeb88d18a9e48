/**
 * The licence notices of an executable. They come from the source maps of its
 * bundles, so they cover exactly the packages whose code it has.
 *
 * @module
 */
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { BUN_VERSION } from "./programs.ts";

const ROOT = resolve(fileURLToPath(import.meta.url), "../..");
const LICENSE_FILE = /^(?:licen[cs]e|copying|notice)/i;

/** The fields of a `package.json` that the notices use. */
interface Manifest {
  readonly name: string;
  readonly version: string;
  readonly license?: string;
  readonly author?: string | { readonly name: string };
  readonly repository?: string | { readonly url: string };
}

/**
 * Returns the notices for Balsa, the packages in some bundles, and the runtime.
 *
 * @throws {Error} If the licence of a bundled file is unknown.
 */
export function describeLicenses(sourceMaps: readonly string[]): string {
  const files = sourceMaps.flatMap((map) => {
    const sources: string[] = JSON.parse(read(map)).sources;
    // On Windows, a file on another drive has no relative path.
    return sources.map((it) =>
      resolve(dirname(map), it.startsWith("file:") ? fileURLToPath(it) : it)
    );
  });
  const packages = new Set(files.map(findPackage));
  packages.delete(ROOT);
  return [
    section("Balsa", read(ROOT, "LICENSE")),
    ...[...packages].map(describePackage).sort(),
    section(
      `Bun ${BUN_VERSION}, the embedded runtime`,
      `Source: https://github.com/oven-sh/bun/tree/bun-v${BUN_VERSION}`,
      "To use a modified Bun, run Balsa's build task with it.",
      readText("bun"),
    ),
    ...["MIT", "Apache-2.0", "LGPL-2.1"].map((name) =>
      section(`The text of the licence ${name}`, readText(name))
    ),
  ].join("\n");
}

/** Returns the root of the npm package, or of Balsa, that contains a file. */
function findPackage(file: string): string {
  for (let at = dirname(file); at !== dirname(at); at = dirname(at)) {
    // Some packages have nameless manifests in their subfolders.
    if (at === ROOT || readManifest(at)?.version !== undefined) return at;
  }
  throw new Error(`Cannot find the licence of ${file}: it is in no package`);
}

function describePackage(folder: string): string {
  const { author, license, name, repository, version } = readManifest(folder) ??
    {};
  const title = `${name} ${version} (${license})`;
  const texts = readdirSync(folder).filter((file) => LICENSE_FILE.test(file))
    .sort().map((file) => read(folder, file));
  if (texts.length > 0) return section(title, ...texts);
  if (license !== "MIT") {
    throw new Error(`Cannot find the licence of ${title} in ${folder}`);
  }
  const holder = typeof author === "object" ? author.name : author;
  const source = typeof repository === "object" ? repository.url : repository;
  return section(
    title,
    `Copyright (c) ${holder ?? `the authors of ${name}`}\nSource: ${source}`,
    readText("MIT"),
  );
}

function readManifest(folder: string): Manifest | undefined {
  const file = join(folder, "package.json");
  return existsSync(file) ? JSON.parse(read(file)) : undefined;
}

/** Returns a text that the npm packages do not include. */
function readText(name: string): string {
  return read(ROOT, "tools/licenses", `${name}.txt`);
}

function read(...path: readonly string[]): string {
  return readFileSync(join(...path), "utf8").trimEnd();
}

function section(title: string, ...paragraphs: readonly string[]): string {
  return `${"=".repeat(80)}\n${[title, ...paragraphs].join("\n\n")}\n`;
}
