/**
 * Builds programs for other runtimes. The caller must run in the root of the
 * repository.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { homedir } from "node:os";
import { basename, dirname, join, resolve } from "node:path";
import process from "node:process";
import { DEV_CONFIG, writeConfigs } from "./choose_config.ts";
import { renameWhenFree } from "./rename.ts";

/** The Bun that tests use, and that the build tasks embed in executables. */
export const BUN_VERSION = "1.5.0";

/** Everything that a bundled program may import, apart from its own folder. */
const SOURCES: readonly string[] = [
  "contrib",
  "deno.json",
  "deno.lock",
  "mod.ts",
  "src",
  "storage",
  "tests/support",
  "tools/dev",
  "transports",
];

/**
 * Returns the path of the Bun executable: `TEST_BUN`, or the pinned version. If
 * npx started Bun, killing npx would not kill Bun.
 */
export function findBun(): string {
  const script = "console.log(process.execPath)";
  // The variable saves this process and its children further calls of npx.
  return process.env["TEST_BUN"] ||= run("npx", [
    "-y",
    `bun@${BUN_VERSION}`,
    "-e",
    script,
  ]).trim();
}

/** Returns the folder in which the current user keeps an installed program. */
export function cachePath(name: string): string {
  const cache = process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache");
  return join(cache, "balsa", name);
}

/** Runs `deno bundle` with these arguments, by default with all packages. */
export function bundle(...args: readonly string[]): void {
  writeConfigs(".");
  const hasConfig = args.some((arg) => arg.startsWith("--config"));
  const config = hasConfig ? [] : [`--config=${DEV_CONFIG}`];
  const words = ["bundle", "--quiet", "--platform=deno", ...config, ...args];
  if ("Deno" in globalThis) run(process.execPath, words);
  else if (spawnSync("deno", ["--version"]).status === 0) run("deno", words);
  else run("npx", ["-y", `deno@${readDenoVersion()}`, ...words]);
}

/** Returns the Deno that CI uses, which is also the oldest supported one. */
export function readDenoVersion(): string {
  return readFileSync(".dvmrc", "utf8").trim();
}

/**
 * Returns the absolute path of a program's bundle, which runs on every runtime
 * and starts faster than the sources. All test processes share the bundle until
 * a source file changes.
 */
export function bundleOf(source: string): string {
  const versions = resolve("dist/programs", source);
  const version = `${lastChangeMs([...SOURCES, dirname(source)])}`;
  const file = join(versions, version, `${basename(source, ".ts")}.js`);
  if (existsSync(file)) return file;
  mkdirSync(versions, { recursive: true });
  const temporary = mkdtempSync(`${versions}-`);
  try {
    // Without its own workspace, Deno warns that the folder is not part of ours.
    const manifest = JSON.stringify({ type: "module", workspaces: [] });
    writeFileSync(join(temporary, "package.json"), manifest);
    // With code splitting, a command loads only the parts that it needs.
    bundle("--code-splitting", `--outdir=${temporary}`, source);
    renameWhenFree(temporary, dirname(file));
  } catch (error) {
    rmSync(temporary, { recursive: true });
    // The rename fails if another process has built the same bundle meanwhile.
    if (!existsSync(file)) throw error;
  }
  for (const old of readdirSync(versions).filter((name) => name !== version)) {
    rmSync(join(versions, old), { recursive: true, force: true });
  }
  return file;
}

/** Like {@linkcode bundleOf}, but returns the path of a compiled executable. */
export function executableOf(source: string): string {
  const file = bundleOf(source);
  const executable = join(dirname(file), basename(file, ".js"));
  if (existsSync(executable)) return executable;
  // Other processes must not start a file that is only partly written.
  const temporary = `${executable}-${randomUUID()}`;
  compile(file, temporary);
  renameWhenFree(temporary, executable);
  return executable;
}

/** Returns the latest modification time at or below the paths. */
function lastChangeMs(paths: readonly string[]): number {
  const times = paths.map((path) => {
    const info = statSync(path);
    const children = info.isDirectory() ? readdirSync(path) : [];
    return Math.max(
      Math.floor(info.mtimeMs),
      lastChangeMs(children.map((name) => join(path, name))),
    );
  });
  return Math.max(0, ...times);
}

/** Compiles a bundle into an executable that embeds Bun. */
export function compile(bundle: string, executable: string): void {
  // With bytecode, a start needs little more than half of the CPU time.
  const flags = ["--compile", "--minify", "--bytecode", "--format=esm"];
  // Files in the working directory must not change settings or run code.
  flags.push("--no-compile-autoload-dotenv", "--no-compile-autoload-bunfig");
  run(findBun(), ["build", ...flags, bundle, "--outfile", executable]);
}

/**
 * Runs a command and returns its output.
 *
 * @throws {Error} If the command fails.
 */
export function run(command: string, args: readonly string[]): string {
  const { status, stdout, stderr, error } = spawnSync(command, [...args], {
    encoding: "utf8",
  });
  if (status === 0) return stdout;
  throw new Error(
    `Cannot build a program: ${command} ended with ${status}: ${
      error?.message ?? stderr
    }`,
  );
}
