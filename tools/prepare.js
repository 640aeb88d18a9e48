/**
 * The `prepare` script of `package.json`. It compiles the sources when a package
 * manager installs the repository's git URL.
 *
 * Bun runs it inside `node_modules`, where Deno loads no TypeScript. So it is
 * JavaScript, and compiles a copy of the sources.
 *
 * @module
 */
import {
  cpSync,
  globSync,
  mkdtempSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";

const INPUTS = [
  ...["contrib/etcd/deno.json", "deno.json", "deno.lock", "package.json"],
  ...["mod.ts", "src", "storage", "tools", "transports"],
];

/** `deno pack` has no flag to skip the type check, which takes most of its time. */
const NO_CHECK = "// @ts-nocheck\n";

const root = process.cwd();
const target = resolve("dist/built-by-prepare-script");
// It is written last, so an interrupted build does not count.
const entryPoint = join(target, "mod.js");

function isUpToDate() {
  const built = statSync(entryPoint, { throwIfNoEntry: false });
  return built !== undefined &&
    globSync(INPUTS.flatMap((path) => [path, `${path}/**`]))
      .every((path) => statSync(path).mtimeMs <= built.mtimeMs);
}

async function compile(copy) {
  for (const path of INPUTS) {
    cpSync(path, join(copy, path), { recursive: true });
  }
  process.chdir(copy);
  const builder = pathToFileURL(resolve("tools/build_npm.ts"));
  const { editFiles, withCompiledPackage } = await import(builder.href);
  editFiles(".", ".ts", (code) => NO_CHECK + code);
  withCompiledPackage((folder) => {
    for (const suffix of [".js", ".d.ts"]) {
      editFiles(folder, suffix, (code) => code.replace(NO_CHECK, ""));
    }
    // Bundlers read the nearest manifest.
    const manifest = { type: "module", sideEffects: ["./src/cli/main.js"] };
    writeFileSync(join(folder, "package.json"), JSON.stringify(manifest));
    const filter = (path) => path !== join(folder, "mod.js");
    rmSync(target, { recursive: true, force: true });
    cpSync(folder, target, { recursive: true, filter });
    cpSync(join(folder, "mod.js"), entryPoint);
  });
}

// npm runs the script twice for one installation.
if (!isUpToDate()) {
  const copy = mkdtempSync(join(tmpdir(), "balsa-prepare-"));
  try {
    await compile(copy);
  } finally {
    process.chdir(root);
    rmSync(copy, { recursive: true });
  }
}
