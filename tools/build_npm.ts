/**
 * Builds the npm form of each package: `deno task build:npm [FOLDER]`.
 *
 * `deno pack` compiles the sources and writes the type declarations. This script
 * adds what its `package.json` lacks.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import {
  copyFileSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, posix, resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import {
  listPublishedDocuments,
  type Package,
  readEntryPoints,
  readPackages,
} from "./packages.ts";

const DESCRIPTIONS: Readonly<Record<string, string>> = {
  "@balsa/raft": "Raft consensus for Deno, Bun and Node",
  "@balsa/kv": "A replicated key-value server with an etcd API, and its client",
};

/** The command that each package installs, and the entry point that it runs. */
const PROGRAMS: Readonly<Record<string, { command: string; entry: string }>> = {
  "@balsa/raft": { command: "balsa", entry: "./cli" },
  "@balsa/kv": { command: "kv", entry: "." },
};

/** The import of a package's manifest, from which a program takes its version. */
const MANIFEST_IMPORT =
  /\bimport (\w+) from "[./]+deno\.json" with \{\s*type: "json"\s*\};/gm;

/** The library's name in an import or export, but not in a doc comment. */
const LIBRARY_IMPORT = /(?<=^\S.* from ")@balsa\/raft[^"]*/gm;

/** Writes the tarballs of all packages to a folder, and returns their paths. */
export function buildNpmPackages(target: string): string[] {
  mkdirSync(target, { recursive: true });
  const [library, ...others] = readPackages();
  if (library === undefined) return [];
  return [
    build(library, library.folder, target),
    ...others.map((other) => buildWithLibrary(other, target)),
  ];
}

/**
 * Bundles a package with the modules of the library that it uses, because the
 * library does not export all of them. `deno pack` stays within one package, so
 * this makes a temporary package of both.
 */
function buildWithLibrary(source: Package, target: string): string {
  const { folder, name, version } = source;
  const root = mkdtempSync(join(tmpdir(), "balsa-sources-"));
  try {
    const exports: Record<string, string> = {};
    for (const [path, file] of Object.entries(source.exports)) {
      exports[path] = `./${posix.join(folder, file)}`;
      copyModules(exports[path], root);
    }
    copyFileSync("deno.lock", join(root, "deno.lock"));
    const manifest = {
      ...JSON.parse(readFileSync("deno.json", "utf8")),
      name,
      version,
      exports,
      workspace: undefined,
      publish: { exclude: ["deno.lock"] },
    };
    writeFileSync(join(root, "deno.json"), JSON.stringify(manifest));
    return build(source, root, target);
  } finally {
    rmSync(root, { recursive: true });
  }
}

/** Copies a module with all its local imports, and makes those relative. */
function copyModules(entry: string, target: string): void {
  const entryPoints = readEntryPoints();
  const root = pathToFileURL("./").href;
  const info = runIn(".", process.execPath, ["info", "--json", entry]);
  for (const { specifier } of JSON.parse(info).modules) {
    if (!specifier.startsWith(root)) continue;
    const path: string = specifier.slice(root.length);
    const code = readFileSync(path, "utf8").replace(
      LIBRARY_IMPORT,
      (name) => posix.relative(dirname(path), entryPoints.get(name) ?? name),
    );
    mkdirSync(join(target, dirname(path)), { recursive: true });
    writeFileSync(join(target, path), code);
  }
}

function build(source: Package, root: string, target: string): string {
  const work = mkdtempSync(join(tmpdir(), "balsa-npm-"));
  try {
    const packed = join(work, "packed.tgz");
    const flags = ["--allow-dirty", "--no-source-maps", "--output", packed];
    runIn(root, process.execPath, ["pack", ...flags]);
    runIn(work, "tar", ["-xzf", packed]);
    const folder = join(work, "package");
    inlineVersion(folder, source);
    repairDeclarations(folder);
    copyDocuments(folder, source);
    completeManifest(folder, metadataOf(source));
    const args = ["pack", "--silent", "--pack-destination", resolve(target)];
    return join(target, runIn(folder, "npm", args).trim());
  } finally {
    rmSync(work, { recursive: true });
  }
}

/**
 * npm needs `repository` to verify the provenance of a package, and to resolve the
 * README's links to the documentation.
 */
function metadataOf({ name }: Package): object {
  const { GITHUB_REPOSITORY: path, GITHUB_SERVER_URL: server } = process.env;
  const url = `git+${server}/${path}.git`;
  return {
    description: DESCRIPTIONS[name],
    keywords: ["raft", "consensus", "replication", "distributed-systems"],
    engines: { node: ">=20" },
    repository: server && path ? { type: "git", url } : undefined,
  };
}

/** Adds the README, and the files that it and the doc comments refer to. */
function copyDocuments(target: string, { folder }: Package): void {
  for (const path of listPublishedDocuments()) cpSync(path, join(target, path));
  const readme = readFileSync(join(folder, "README.md"), "utf8")
    .replace(/(?<=\]\()(?!\w+:|#)[^)]+/g, (link) => posix.join(folder, link));
  writeFileSync(join(target, "README.md"), readme);
}

function inlineVersion(folder: string, { version }: Package): void {
  const constant = `const $1 = ${JSON.stringify({ version })};`;
  editFiles(folder, ".js", (code) => code.replace(MANIFEST_IMPORT, constant));
}

/**
 * In an `as const` object, `deno pack` puts `readonly` before the doc comment. If
 * the comment has several lines, tsc takes the modifier for a property.
 */
function repairDeclarations(folder: string): void {
  const misplaced = /\breadonly (\/\*\*.*?\*\/)/gs;
  editFiles(folder, ".d.ts", (code) => code.replace(misplaced, "$1 readonly"));
}

function editFiles(
  folder: string,
  suffix: string,
  edit: (code: string) => string,
): void {
  const paths = readdirSync(folder, { encoding: "utf8", recursive: true });
  for (const path of paths.filter((path) => path.endsWith(suffix))) {
    const file = join(folder, path);
    writeFileSync(file, edit(readFileSync(file, "utf8")));
  }
}

/**
 * Turns the entry point of the program into a command. Only that module does
 * something when it is loaded, so all remaining exports are free of side effects.
 */
function completeManifest(folder: string, fields: object): void {
  const path = join(folder, "package.json");
  const manifest = JSON.parse(readFileSync(path, "utf8"));
  const program = PROGRAMS[manifest.name];
  if (program === undefined) {
    throw new Error(`Cannot build ${manifest.name}: its program is unknown`);
  }
  const { [program.entry]: { default: script }, ...exports } = manifest.exports;
  const code = readFileSync(join(folder, script), "utf8");
  writeFileSync(join(folder, script), `#!/usr/bin/env node\n${code}`);
  const complete = {
    ...manifest,
    main: exports["."]?.default,
    types: exports["."]?.types,
    exports: { ...exports, "./package.json": "./package.json" },
    bin: { [program.command]: script },
    sideEffects: false,
    ...fields,
  };
  if (complete.dependencies?.hono !== undefined) {
    // Share the application's Hono. `@hono/zod-validator` sets the lower bound.
    delete complete.dependencies.hono;
    (complete.peerDependencies ??= {}).hono = "^4.11.2 || ^5";
  }
  writeFileSync(path, `${JSON.stringify(complete, null, 2)}\n`);
}

function runIn(cwd: string, command: string, args: readonly string[]): string {
  return execFileSync(command, args, {
    cwd,
    encoding: "utf8",
    stdio: "pipe",
    maxBuffer: Infinity,
  });
}

if (import.meta.main) {
  console.log(buildNpmPackages(process.argv[2] ?? "dist").join("\n"));
}
