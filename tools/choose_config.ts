/**
 * Generates the configurations for development, and prints the one to use.
 *
 * `deno task` downloads every package in `deno.lock` before it runs anything.
 * So that a first start stays light, the packages that only the slower tests and
 * some examples need are listed and locked in `tools/dev`. `deno.dev.json` adds
 * them to `deno.json`. `deno.offline.json` also replaces `@std/assert` with
 * `tools/std_assert`, for hosts that cannot reach JSR. Neither file is in git.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  readFileSync,
  statSync,
  writeFileSync,
} from "node:fs";
import process from "node:process";
import { renameWhenFree } from "./rename.ts";

/** The configuration with all packages, relative to the root. */
export const DEV_CONFIG = "deno.dev.json";

/** Pins the packages of both `deno.json` and `tools/dev/imports.json`. */
export const DEV_LOCK = "tools/dev/deno.lock";

/** Name of the configuration file for tests, relative to the root. */
export type ConfigName = typeof DEV_CONFIG | "deno.offline.json";

/** If JSR does not respond within this time, it counts as unreachable. */
const PROBE_TIMEOUT_MS = 8_000;

/** The modification time of this file says when a probe last failed. */
const FAILED_PROBE = "dist/jsr-unreachable";

/** JSR is not probed again for this long after a probe has failed. */
const PROBE_INTERVAL_MS = 24 * 60 * 60_000;

let chosen: ConfigName | undefined;

/**
 * Brings the configurations up to date, and returns the one that can load
 * `@std/assert` here. The caller must run on Deno in the root of the repository.
 */
export function chooseConfig(): ConfigName {
  if (chosen !== undefined) return chosen;
  writeConfigs(".");
  return chosen = canLoadFromJsr() ? DEV_CONFIG : "deno.offline.json";
}

function canLoadFromJsr(): boolean {
  const failed = statSync(FAILED_PROBE, { throwIfNoEntry: false });
  if (failed && Date.now() - failed.mtimeMs < PROBE_INTERVAL_MS) return false;
  // Once the package is in Deno's cache, this needs no network.
  const { status } = spawnSync(
    process.execPath,
    ["cache", "--config", DEV_CONFIG, "tools/std_assert_probe.ts"],
    { stdio: "ignore", timeout: PROBE_TIMEOUT_MS, killSignal: "SIGKILL" },
  );
  if (status === 0) return true;
  mkdirSync("dist", { recursive: true });
  writeFileSync(FAILED_PROBE, "Delete this file to try JSR again.\n");
  return false;
}

/** Generates both configurations for the project at `root`. */
export function writeConfigs(root: string): void {
  const { tasks: _tasks, ...base } = readJson(`${root}/deno.json`);
  const { imports } = readJson(`${root}/tools/dev/imports.json`);
  const config = {
    ...base,
    imports: { ...base.imports, ...imports },
    // `deno task check` writes the code blocks of the documentation there.
    exclude: [...base.exclude, "!dist/code_blocks"],
    // Download only the packages that a command imports.
    unstable: [...base.unstable, "npm-lazy-caching"],
  };
  writeJson(`${root}/${DEV_CONFIG}`, { ...config, lock: `./${DEV_LOCK}` });

  const { name, version } = readJson(`${root}/tools/std_assert/deno.json`);
  const lock = readJson(`${root}/${DEV_LOCK}`);
  // If the links of a lock file differ from those of its configuration, Deno
  // discards the pinned versions.
  lock.workspace.links = { [`jsr:${name}@${version}`]: {} };
  writeJson(`${root}/deno.offline.lock`, lock);
  writeJson(`${root}/deno.offline.json`, {
    ...config,
    links: ["./tools/std_assert"],
    lock: "./deno.offline.lock",
  });
}

function readJson(path: string) {
  return JSON.parse(readFileSync(path, "utf8"));
}

/** Replaces the file atomically, because other tasks may be reading it. */
function writeJson(path: string, value: unknown): void {
  const text = `${JSON.stringify(value, null, 2)}\n`;
  if (existsSync(path) && readFileSync(path, "utf8") === text) return;
  const temporary = `${path}.${process.pid}`;
  writeFileSync(temporary, text);
  renameWhenFree(temporary, path);
}

if (import.meta.main) console.log(chooseConfig());
