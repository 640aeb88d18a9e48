/**
 * Builds the npm package: `node tools/build_npm.ts [FOLDER]`. It needs only Node
 * and npm, and must run in the root of the repository.
 *
 * @module
 */
import { execSync } from "node:child_process";
import {
  cpSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import manifest from "../deno.json" with { type: "json" };
import { commonFields } from "./package_json.ts";
import { listPublishedDocuments } from "./packages.ts";
import { compile } from "./prepare.js";

/** Writes the tarball to a folder, and returns its path. */
export function buildNpmPackage(target: string): string {
  const folder = mkdtempSync(join(tmpdir(), "balsa-npm-"));
  try {
    compile(folder);
    // The README, and the files that it and the doc comments refer to.
    for (const path of listPublishedDocuments()) {
      cpSync(path, join(folder, path));
    }
    writeManifest(folder);
    const options = { cwd: folder, encoding: "utf8" } as const;
    const name = execSync("npm pack --loglevel=error", options).trim();
    cpSync(join(folder, name), join(target, name));
    return join(target, name);
  } finally {
    rmSync(folder, { recursive: true });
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

function conditionsOf(source: string): { types: string; default: string } {
  const base = source.replace(/\.ts$/, "");
  return { types: `${base}.d.ts`, default: `${base}.js` };
}

/** Turns the entry point `./cli` into the command `balsa`. */
function writeManifest(folder: string): void {
  const { "./cli": cli, ...sources } = manifest.exports;
  const script = conditionsOf(cli).default;
  const code = readFileSync(join(folder, script), "utf8");
  writeFileSync(join(folder, script), `#!/usr/bin/env node\n${code}`);
  const exports = Object.entries(sources)
    .map(([path, source]) => [path, conditionsOf(source)]);
  const { default: main, types } = conditionsOf(sources["."]);
  const fields = {
    ...commonFields(),
    repository: readRepository(),
    main,
    types,
    exports: {
      ...Object.fromEntries(exports),
      "./package.json": "./package.json",
    },
    bin: { balsa: script },
    // Only the command does something when it is loaded.
    sideEffects: false,
  };
  const text = `${JSON.stringify(fields, null, 2)}\n`;
  writeFileSync(join(folder, "package.json"), text);
}

if (import.meta.main) {
  console.log(buildNpmPackage(process.argv[2] ?? "dist"));
}
