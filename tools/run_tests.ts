/**
 * Calls the test runner of Deno, Node or Bun, and ends a run that hangs.
 *
 * Usage: `run_tests.ts deno|node|bun [PATH…] [--flag[=value]…]`. The flags go
 * to the test runner. Without paths, all tests run except those in
 * `tests/e2e` and `tests/verification`.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { basename, join, relative } from "node:path";
import process from "node:process";
import { chooseConfig, writeOfflineConfig } from "./choose_config.ts";
import { bundle, findBun, findNode24 } from "./programs.ts";
import { setUpBun } from "./set_up_bun.ts";

/** The folders that have tasks of their own. */
const SLOW_TIERS = /^tests\/(?:e2e|verification)\//;

/** The tests that Node and Bun skip. */
const DENO_ONLY: readonly RegExp[] = [
  // These tests use the API or the command line of Deno.
  /^tests\/tools\/(?!std_assert)/,
  /^tests\/e2e\/(?!chaos\/|hostile\/|kv\/|machine\/threads_test)/,
  /^tests\/e2e\/(?:chaos\/network_faults|kv\/(?:dashboard|waiting_client))_test/,
  /^tests\/verification\/(?:conformance\/main|mutants\/campaign)_test/,
  // These long searches find errors in logic that is the same on every runtime.
  /^tests\/verification\/explore\//,
  /^tests\/verification\/simulator\/(?:bugs|kv|protocol_checks)_test/,
  /^tests\/verification\/simulator\/(?:bank|hosts|lost_disks)_test/,
  /^tests\/verification\/simulator\/(?:machines|scenarios|sessions)_test/,
  /^tests\/verification\/simulator\/sqlite/,
];

/** The tests that import `node:sqlite`, which Node 20 lacks. */
const NEEDS_NODE_24 = /^tests\/(?:machines\/sqlite\/|golden\/sqlite_test)/;

/**
 * Time limit for a file on Node, and for a test on Bun. Both runners then report
 * its name.
 */
const TIMEOUT_MS = { node: 9 * 60_000, bun: 2 * 60_000 };

/**
 * A run that reports nothing for this long is interrupted. Deno, which has no
 * time limit, then prints the names of its pending tests.
 */
const MAX_SILENCE_MS = 10 * 60_000;

/** Time for an interrupted runner to print its report. */
const GRACE_MS = 5_000;

/** Returns the test files at or below the paths, relative to the root. */
function findTests(paths: readonly string[]): string[] {
  return paths
    .flatMap((path) =>
      path.endsWith(".ts")
        ? [path]
        : readdirSync(path, { recursive: true, encoding: "utf8" })
          .map((name) => join(path, name))
          .sort()
    )
    .map((path) => relative(".", path))
    .filter((path) => path.endsWith("_test.ts"));
}

/**
 * Returns the number of files to run at once. It exceeds the number of cores
 * because many tests mostly wait. It is lower for the slow tiers, where a single
 * file can keep several cores busy.
 */
function jobsFor(files: readonly string[]): number {
  const perCore = files.some((path) => SLOW_TIERS.test(path)) ? 2 : 3;
  return perCore * navigator.hardwareConcurrency;
}

function denoCommand(
  files: readonly string[],
  flags: readonly string[],
): string[] {
  process.env["DENO_JOBS"] ??= `${jobsFor(files)}`;
  return [
    // The task `check` checks the types.
    ...[process.execPath, "test", "-A", "--no-check", "--parallel"],
    ...["--sanitize-ops", "--sanitize-resources", `--config=${chooseConfig()}`],
    ...flags,
    ...files,
  ];
}

function bunCommand(
  files: readonly string[],
  flags: readonly string[],
): string[] {
  setUpBun();
  // Bun's workers end without an event, so they cannot remove their own files.
  const temporary = mkdtempSync(join(tmpdir(), "balsa-bun-"));
  process.env["TMPDIR"] = temporary;
  process.on("exit", () => rmSync(temporary, { recursive: true }));
  return [
    ...[findBun(), "test", `--parallel=${jobsFor(files)}`],
    ...[`--timeout=${TIMEOUT_MS.bun}`, ...flags],
    ...files.map((path) => `./${path}`),
  ];
}

function needsNode24(path: string): boolean {
  return NEEDS_NODE_24.test(path);
}

/** Node 20 cannot load TypeScript, so it runs bundles of the test files. */
function nodeCommand(
  files: readonly string[],
  flags: readonly string[],
): string[] {
  const node = files.some(needsNode24) ? findNode24() : "node";
  mkdirSync("dist", { recursive: true });
  const folder = mkdtempSync("dist/node-tests-");
  process.on("exit", () => rmSync(folder, { recursive: true }));
  writeFileSync(`${folder}/package.json`, `{ "type": "module" }\n`);
  // The real @std/assert calls methods of `Set` that Node 20 lacks.
  writeOfflineConfig(".");
  bundle(
    ...["--config=deno.offline.json", "--code-splitting", "--sourcemap=inline"],
    ...[`--outdir=${folder}`, ...files],
  );
  const names = new Set(files.map((path) => `${basename(path, ".ts")}.js`));
  const bundles = readdirSync(folder, { recursive: true, encoding: "utf8" })
    .filter((path) => names.has(basename(path)));
  return [
    ...[node, "--enable-source-maps", "--test", "--test-reporter=spec"],
    // After a failed assertion, a test may leave a server open. Without this
    // flag, its file would never end, and the failure would stay hidden.
    "--test-force-exit",
    ...[
      `--test-concurrency=${jobsFor(files)}`,
      `--test-timeout=${TIMEOUT_MS.node}`,
    ],
    ...flags,
    ...bundles.map((path) => join(folder, path)),
  ];
}

/** Runs a test runner and returns its exit code. */
async function watch([command = "", ...args]: string[]): Promise<number> {
  // In a process group of its own, the runner can be ended together with all
  // processes that the tests have started.
  const child = spawn(command, args, {
    detached: true,
    stdio: ["ignore", "pipe", "pipe"],
  });
  await once(child, "spawn");
  const signalAll = (signal: NodeJS.Signals) => {
    try {
      process.kill(-Number(child.pid), signal);
    } catch {
      // All processes have ended.
    }
  };
  let isInterrupted = false;
  const interrupt = () => {
    isInterrupted = true;
    signalAll("SIGINT");
    setTimeout(() => process.exit(130), GRACE_MS);
  };
  process.on("SIGINT", interrupt).on("SIGTERM", interrupt);
  process.on("exit", () => signalAll("SIGKILL"));
  const watchdog = setTimeout(() => {
    console.error(`No test has ended for ${MAX_SILENCE_MS / 1000} s`);
    interrupt();
  }, MAX_SILENCE_MS);
  for (const name of ["stdout", "stderr"] as const) {
    child[name].on("data", (chunk) => {
      process[name].write(chunk);
      // Deno repeats this message while a test hangs.
      if (!chunk.includes("has been running for over")) watchdog.refresh();
    });
  }
  const [code] = await once(child, "close");
  clearTimeout(watchdog);
  if (isInterrupted) process.exit(130);
  return code ?? 1;
}

const commands = new Map([
  ["deno", denoCommand],
  ["node", nodeCommand],
  ["bun", bunCommand],
]);

const [runtime = "", ...words] = process.argv.slice(2);
const flags = words.filter((word) => word.startsWith("-"));
const paths = words.filter((word) => !word.startsWith("-"));
const found = paths.length > 0
  ? findTests(paths)
  : findTests(["tests"]).filter((path) => !SLOW_TIERS.test(path));
const files = runtime === "deno"
  ? found
  : found.filter((path) => !DENO_ONLY.some((pattern) => pattern.test(path)));
const commandFor = commands.get(runtime);
if (commandFor === undefined || files.length === 0) {
  throw new Error(`Cannot run tests: found none for the runtime "${runtime}"`);
}
const runs = runtime === "node"
  ? [files.filter(needsNode24), files.filter((path) => !needsNode24(path))]
  : [files];
let status = 0;
for (const some of runs.filter(({ length }) => length > 0)) {
  status = await watch(commandFor(some, flags)) || status;
}
process.exit(status);
