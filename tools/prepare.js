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
  globSync,
  mkdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join, resolve } from "node:path";
import manifest from "../deno.json" with { type: "json" };

/** Unlike `deno pack`, this compiler needs nothing but npm. */
const TSC = "npx -y -p typescript@7.1.2 tsc";

/** The target of the script. If scripts were disabled, Node's error names it. */
export const COMPILED = "dist/built-by-prepare-script";

/**
 * Replaces a folder with the compiled sources and their type declarations. The
 * caller must run in the root of the repository.
 *
 * @param {string} folder
 */
export function compile(folder) {
  rmSync(folder, { recursive: true, force: true });
  mkdirSync(folder, { recursive: true });
  const sources = ["mod.ts", "src", "storage", "transports"];
  const config = {
    include: sources.map((path) => resolve(path)),
    exclude: manifest.publish.exclude.map((path) => resolve(path)),
    compilerOptions: {
      rootDir: resolve("."),
      outDir: ".",
      target: "esnext",
      module: "preserve",
      allowJs: true,
      declaration: true,
      rewriteRelativeImportExtensions: true,
      verbatimModuleSyntax: true,
      // The lint rule `no-slow-types` makes the public API declare its types, so
      // the compiler needs no dependency. `deno task check` checks them.
      noCheck: true,
      noResolve: true,
    },
  };
  writeFileSync(join(folder, "tsconfig.json"), JSON.stringify(config));
  execSync(TSC, { cwd: folder, encoding: "utf8" });
  rmSync(join(folder, "tsconfig.json"));
  writeVersion(folder);
  importSharedTypes(folder);
  referenceNodeTypes(folder);
}

/** `balsa` imports its version from the manifest. */
function writeVersion(folder) {
  const { version } = manifest;
  writeFileSync(join(folder, "deno.json"), JSON.stringify({ version }));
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
