/**
 * Compiles the sources for Node. As the `prepare` script of `package.json`, it
 * does so when a package manager installs the repository's git URL.
 *
 * Bun runs the script inside `node_modules`, where Node loads no TypeScript. So it
 * is JavaScript.
 *
 * @module
 */
import { execSync } from "node:child_process";
import {
  appendFileSync,
  cpSync,
  globSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import manifest from "../deno.json" with { type: "json" };

/** The target of the script. If scripts were disabled, Node's error names it. */
export const COMPILED = "dist/built-by-prepare-script";

const SOURCES = ["mod.ts", "src", "storage", "transports"];

/** Also installs the dependencies, without which inferred types become `any`. */
const INSTALL =
  "npm install --prefix . --ignore-scripts --no-audit typescript@7.1.2 @types/node@26";

const COMPILER_OPTIONS = {
  target: "esnext",
  module: "nodenext",
  types: ["node"],
  allowJs: true,
  declaration: true,
  resolveJsonModule: true,
  rewriteRelativeImportExtensions: true,
  verbatimModuleSyntax: true,
  // `deno task check` does that, with the types of Deno.
  noCheck: true,
  outDir: "compiled",
};

/**
 * Replaces a folder with the compiled sources and their type declarations. The
 * caller must run in the root of the repository.
 *
 * @param {string} folder
 */
export function compile(folder) {
  // pnpm may put temporary files below `node_modules`, where tsc would take the
  // sources for a dependency.
  const [temporary] = resolve(tmpdir()).split(/[\\/]node_modules(?:[\\/]|$)/);
  // Only a copy can have a `node_modules` of its own.
  const cwd = mkdtempSync(join(temporary, "balsa-compile-"));
  try {
    for (const path of ["deno.json", "package.json", ...SOURCES]) {
      cpSync(path, join(cwd, path), { recursive: true });
    }
    const config = {
      files: globSync("**/*.{js,ts}", {
        cwd,
        exclude: manifest.publish.exclude,
      }),
      compilerOptions: { ...manifest.compilerOptions, ...COMPILER_OPTIONS },
    };
    writeFileSync(join(cwd, "tsconfig.json"), JSON.stringify(config));
    for (const command of [INSTALL, "node node_modules/typescript/bin/tsc"]) {
      execSync(command, { cwd, encoding: "utf8" });
    }
    rmSync(folder, { recursive: true, force: true });
    cpSync(join(cwd, COMPILER_OPTIONS.outDir), folder, { recursive: true });
  } finally {
    rmSync(cwd, { recursive: true });
  }
  // `balsa` imports the manifest only for its version.
  const { version } = manifest;
  writeFileSync(join(folder, "deno.json"), JSON.stringify({ version }));
  importSharedTypes(folder);
  referenceNodeTypes(folder);
}

/**
 * In an application's declarations, tsc can name a type only through an entry point
 * that it has loaded. So each entry point loads the two that export shared types.
 */
function importSharedTypes(folder) {
  const imports = 'import "@balsa/raft";\nimport "@balsa/raft/core";\n';
  for (const file of Object.values(manifest.exports)) {
    appendFileSync(join(folder, file.replace(/\.ts$/, ".d.ts")), imports);
  }
}

/** Since TypeScript 6, tsc loads `@types/node` only if something asks for it. */
function referenceNodeTypes(folder) {
  for (const path of globSync("**/*.d.ts", { cwd: folder })) {
    const code = readFileSync(join(folder, path), "utf8");
    if (!/^import [^"]*"node:/m.test(code)) continue;
    writeFileSync(
      join(folder, path),
      `/// <reference types="node" />\n${code}`,
    );
  }
}

if (import.meta.main) {
  compile(COMPILED);
  // Bundlers read the nearest manifest.
  const fields = { type: "module", sideEffects: ["./src/cli/main.js"] };
  writeFileSync(join(COMPILED, "package.json"), JSON.stringify(fields));
}
