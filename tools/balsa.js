#!/usr/bin/env node
/**
 * The command `balsa` of an installation from git. Unlike the compiled command,
 * this file exists even if the package manager has run no script.
 *
 * @module
 */
import { existsSync } from "node:fs";
import process from "node:process";

const compiled = new URL(
  "../dist/built-by-prepare-script/src/cli/main.js",
  import.meta.url,
);

if (process.versions.bun) await import("../src/cli/main.ts");
else if (existsSync(compiled)) await import(compiled.href);
else {
  console.error(
    'Balsa was installed without being compiled for Node: run "bunx --bun balsa", or install it again and allow its "prepare" script',
  );
  process.exitCode = 1;
}
