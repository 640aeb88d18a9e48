/**
 * Prints the configuration that can load `@std/assert` on this host:
 * `deno.json` if JSR is reachable, otherwise `deno.offline.json`, which links
 * the replacement in `tools/std_assert`. The offline configuration and its lock
 * file are generated from `deno.json` and `deno.lock`, and are not in git.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  readFileSync,
  renameSync,
  statSync,
  writeFileSync,
} from "node:fs";
import process from "node:process";

/** Name of the configuration file for tests, relative to the root. */
export type ConfigName = "deno.json" | "deno.offline.json";

/** If JSR does not respond within this time, it counts as unreachable. */
const PROBE_TIMEOUT_MS = 8_000;

/** The modification time of this file says when a probe last failed. */
const FAILED_PROBE = "dist/jsr-unreachable";

/** JSR is not probed again for this long after a probe has failed. */
const PROBE_INTERVAL_MS = 24 * 60 * 60_000;

let chosen: ConfigName | undefined;

/**
 * Brings the offline configuration up to date, and returns the configuration to
 * use. The caller must run on Deno in the root of the repository.
 */
export function chooseConfig(): ConfigName {
  if (chosen !== undefined) return chosen;
  writeOfflineConfig(".");
  return chosen = canLoadFromJsr() ? "deno.json" : "deno.offline.json";
}

function canLoadFromJsr(): boolean {
  const failed = statSync(FAILED_PROBE, { throwIfNoEntry: false });
  if (failed && Date.now() - failed.mtimeMs < PROBE_INTERVAL_MS) return false;
  // Once the package is in Deno's cache, this needs no network.
  const { status } = spawnSync(
    process.execPath,
    ["cache", "--config", "deno.json", "tools/std_assert_probe.ts"],
    { stdio: "ignore", timeout: PROBE_TIMEOUT_MS, killSignal: "SIGKILL" },
  );
  if (status === 0) return true;
  mkdirSync("dist", { recursive: true });
  writeFileSync(FAILED_PROBE, "Delete this file to try JSR again.\n");
  return false;
}

/** Generates the offline configuration for the project at `root`. */
export function writeOfflineConfig(root: string): void {
  const { tasks: _tasks, ...config } = readJson(`${root}/deno.json`);
  const { name, version } = readJson(`${root}/tools/std_assert/deno.json`);
  const lock = readJson(`${root}/deno.lock`);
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
  renameSync(temporary, path);
}

if (import.meta.main) console.log(chooseConfig());
