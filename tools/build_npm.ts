/**
 * Builds the npm package: `deno task build:npm [FOLDER]`.
 *
 * `deno pack` compiles the sources and writes the type declarations. This script
 * adds the missing fields to its `package.json`.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import {
  appendFileSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { basename, join, resolve } from "node:path";
import process from "node:process";
import { commonFields } from "./package_json.ts";
import {
  listPublishedDocuments,
  readEntryPoints,
  VERSION,
} from "./packages.ts";

/** The import of the manifest, from which `balsa` takes its version. */
const MANIFEST_IMPORT =
  /\bimport (\w+) from "[./]+deno\.json" with \{\s*type: "json"\s*\};/gm;

/** Writes the tarball to a folder, and returns its path. */
export function buildNpmPackage(target: string): string {
  mkdirSync(target, { recursive: true });
  return withCompiledPackage((folder) => {
    copyDocuments(folder);
    completeManifest(folder);
    const args = ["pack", "--silent", "--pack-destination", resolve(target)];
    return join(target, runIn(folder, "npm", args).trim());
  });
}

/** Compiles the sources into a folder that exists until `use` returns. */
export function withCompiledPackage<T>(use: (folder: string) => T): T {
  const work = mkdtempSync(join(tmpdir(), "balsa-npm-"));
  try {
    const packed = join(work, "packed.tgz");
    const flags = ["--allow-dirty", "--no-source-maps", "--output", packed];
    runIn(".", process.execPath, ["pack", ...flags]);
    // GNU tar would take a Windows drive letter for the name of a host.
    runIn(work, "tar", ["-xzf", basename(packed)]);
    const folder = join(work, "package");
    inlineVersion(folder);
    repairDeclarations(folder);
    importSharedTypes(folder);
    referenceNodeTypes(folder);
    return use(folder);
  } finally {
    rmSync(work, { recursive: true });
  }
}

/**
 * npm needs `repository` to verify the provenance of a package, and to resolve the
 * README's links to the documentation.
 */
function readRepository(): object | undefined {
  const { GITHUB_REPOSITORY: path, GITHUB_SERVER_URL: server } = process.env;
  const url = `git+${server}/${path}.git`;
  return server && path ? { type: "git", url } : undefined;
}

/** Adds the README, and the files that it and the doc comments refer to. */
function copyDocuments(target: string): void {
  for (const path of listPublishedDocuments()) cpSync(path, join(target, path));
}

function inlineVersion(folder: string): void {
  const constant = `const $1 = ${JSON.stringify({ version: VERSION })};`;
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

/**
 * In an application's declarations, tsc can name a type only through an entry point
 * that it has loaded. So each entry point loads the two that export shared types.
 */
function importSharedTypes(folder: string): void {
  const imports = '\nimport "@balsa/raft";\nimport "@balsa/raft/core";\n';
  for (const file of readEntryPoints().values()) {
    appendFileSync(join(folder, file.replace(/\.ts$/, ".d.ts")), imports);
  }
}

/** Since TypeScript 6, tsc loads `@types/node` only if something asks for it. */
function referenceNodeTypes(folder: string): void {
  const reference = '/// <reference types="node" />\n';
  // `deno pack` may put an import on the last line of a comment.
  const nodeImport = /(?:^|\*\/ )import [^"]*"node:/m;
  editFiles(
    folder,
    ".d.ts",
    (code) => nodeImport.test(code) ? reference + code : code,
  );
}

/** Edits each file below a folder whose name ends with `suffix`. */
export function editFiles(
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

/** Turns the entry point `./cli` into the command `balsa`. */
function completeManifest(folder: string): void {
  const path = join(folder, "package.json");
  const manifest = JSON.parse(readFileSync(path, "utf8"));
  const { "./cli": { default: script }, ...exports } = manifest.exports;
  const code = readFileSync(join(folder, script), "utf8");
  writeFileSync(join(folder, script), `#!/usr/bin/env node\n${code}`);
  const complete = {
    ...commonFields(),
    repository: readRepository(),
    main: exports["."].default,
    types: exports["."].types,
    exports: { ...exports, "./package.json": "./package.json" },
    bin: { balsa: script },
    // Only the command does something when it is loaded.
    sideEffects: false,
  };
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
  console.log(buildNpmPackage(process.argv[2] ?? "dist"));
}
