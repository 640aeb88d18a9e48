/**
 * Generates `package.json` from `deno.json`, so that package managers can install
 * the repository's git URL. With `--check`, fails if the file is out of date.
 *
 * Its `prepare` script compiles the sources. Bun skips the script unless told to
 * trust it, so Bun always runs the sources themselves.
 *
 * @module
 */
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path/posix";
import process from "node:process";
import manifest from "../deno.json" with { type: "json" };
import { COMPILED } from "./prepare.js";
import { BUN_VERSION } from "./programs.ts";

/** Keep this in step with `docs/reference/compatibility.md`. */
export const OLDEST_HONO = "4.13.18";

/** The packages in `deno.json` that only tests and examples import. */
const DEVELOPMENT_ONLY = ["@std/assert", "@types/ws", "fast-check", "ws"];

/** Returns the fields that the tarball and the git repository have in common. */
export function commonFields(): object {
  const { hono, ...dependencies } = Object.fromEntries(
    Object.entries(manifest.imports)
      .filter(([name]) => !DEVELOPMENT_ONLY.includes(name))
      .map(([name, specifier]) => [name, specifier.replace(/^.*@/, "")]),
  );
  return {
    name: manifest.name,
    version: manifest.version,
    description: "Raft consensus for Deno, Bun and Node",
    keywords: ["raft", "consensus", "replication", "distributed-systems"],
    license: manifest.license,
    type: "module",
    engines: { bun: `>=${BUN_VERSION}`, node: ">=26.6.0" },
    dependencies,
    // Share the application's Hono.
    peerDependencies: { hono: `^${OLDEST_HONO} || ${hono}` },
  };
}

function conditionsOf(source: string): object {
  const compiled = `./${join(COMPILED, source.replace(/\.ts$/, ""))}`;
  return {
    // TypeScript takes the first file that exists.
    types: [`${compiled}.d.ts`, source],
    bun: source,
    default: `${compiled}.js`,
  };
}

function generate(): string {
  const { "./cli": _cli, ...sources } = manifest.exports;
  const exports = Object.entries(sources)
    .map(([path, source]) => [path, conditionsOf(source)]);
  const fields = {
    "//": "Generated from deno.json by: deno task fix",
    // The package for the registry comes from `deno task build:npm`.
    private: true,
    // With `sideEffects: false` here, a bundle of tests would lose them all.
    ...commonFields(),
    scripts: { prepare: "node tools/prepare.js" },
    bin: { balsa: "tools/balsa.js" },
    files: [COMPILED, ...manifest.publish.include],
    exports: {
      ...Object.fromEntries(exports),
      "./package.json": "./package.json",
    },
  };
  return `${JSON.stringify(fields, null, 2)}\n`;
}

if (import.meta.main) {
  if (!process.argv.includes("--check")) {
    writeFileSync("package.json", generate());
  } else if (readFileSync("package.json", "utf8") !== generate()) {
    console.error("package.json is out of date: run deno task fix");
    process.exit(1);
  }
}
