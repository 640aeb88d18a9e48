/**
 * Decides where each test file runs. The first folder below `tests` is the tier.
 *
 * @module
 */
import { readdirSync, statSync } from "node:fs";
import { join, relative, sep } from "node:path";

/** The runtimes that the tests run on. */
export type Runtime = "deno" | "bun" | "node";

const TIERS = ["unit", "integration", "e2e", "verify"] as const;

/** `deno task test` runs the first tier, and `.ci/run` the first three. */
export type Tier = typeof TIERS[number];

/** `.ci/run` simulates the seeds from 1 to this number. */
export const CI_SEEDS = 60;

const ETCD_TESTS = "contrib/etcd/tests";

/**
 * The folders that CI repeats on Bun and Node, because their tests depend on the
 * runtime's files, sockets, threads or built-in types. `verify` repeats all.
 */
export const RUNTIME_FOLDERS: readonly string[] = [
  ...under("tests/unit", [
    "codec",
    "machines/define/values",
    "member",
    "storage/common",
    "storage/node",
    "util",
  ]),
  ...under("tests/integration", [
    "admin/listener",
    "golden",
    "host/calls",
    "host/defined",
    "host/engine",
    "host/snapshots",
    "machines/define/values",
    "member",
    "rpc/http",
    "servers",
    "sqlite/connection",
    "storage",
    "support",
    "tls",
    "transports",
    "workers",
  ]),
  `${ETCD_TESTS}/integration/http`,
];

/** Tests that call Deno's API or command line, or load TypeScript from a guide. */
const DENO_ONLY: readonly RegExp[] = [
  /^tests\/integration\/machines\/define\/(?:full_webhooks|model_runs)_test/,
  /^tests\/integration\/docs\/prefer_leader_test/,
  /^tests\/integration\/tools\/(?!std_assert)/,
  /^tests\/integration\/recovery\/(mistakes|storages)_test/,
  /^tests\/integration\/rpc\/fake_timers_test/,
  /^tests\/integration\/storage\/file_modes_test/,
  /^tests\/integration\/verify\/conformance\/main_test/,
  /^tests\/e2e\/(?:cli|durable_object|environment|leaks|simulator|storage|upgrade)\//,
  /^tests\/verify\/(?:catalog|golden|member|mutants|rpc|soak)\//,
  /^tests\/(?:e2e|verify)\/(?:docs|package|sqlite|transports)\//,
  /^tests\/(?:e2e|verify)\/(?:admin\/(?!listener\/)|examples\/(?!kv\/)|machines\/(?!threads_test))/,
  /^tests\/(?:e2e|verify)\/(?:chaos\/network_faults|examples\/kv\/(?:adapters|dashboard|example|proxy))_test/,
  /^contrib\/etcd\/tests\/(?:integration\/architecture_test|(?:e2e|verify)\/(?:docs\/|etcd\/|executable_test))/,
];

/** A folder below a tier that runs in process, or a part of a large one. */
const BATCH_FOLDER =
  /^(?:contrib\/etcd\/)?tests\/(?:unit|integration)\/(?:(?:host(?=\/(?:calls|engine|reads|snapshots|writes))|machines|simulator(?=\/runs)|storage|verify)\/)?[^/]+/;

/** Small batches that run the same code, and so compile it only once together. */
const JOINED_BATCHES = [
  ["catalog", "durable_object", "rpc", "member"],
  ["codec", "contracts", "core", "util"],
  ["host/calls", "host/engine", "host/reads", "host/snapshots", "host/writes"],
  ["machines/kv", "machines/tree", "rsm"],
  ["storage/common", "storage/kv", "storage/memory_test.ts", "storage/node"],
];

/** The folder with the slowest tests that run in process. */
export const SIMULATOR_RUNS = "tests/integration/simulator/runs";

/**
 * These files of {@linkcode SIMULATOR_RUNS} get separate processes, so that the
 * folder uses several cores. Each part takes about as long as the remaining files.
 */
const SIMULATOR_PARTS = [
  ["bank"],
  [
    "batches",
    "class_upgrades",
    "defined_machines",
    "machines",
    "remote_client",
  ],
  ["bandwidth", "hosts", "middlebox", "real_links"],
];

/**
 * Returns the test files at or below the paths that `runtime` can run. Their
 * paths have forward slashes on Windows too, like the patterns in this file.
 */
export function findTests(
  runtime: Runtime,
  paths: readonly string[] = ["tests", ETCD_TESTS],
): string[] {
  const files = paths.flatMap((path) =>
    statSync(path).isFile()
      ? [path]
      : readdirSync(path, { recursive: true, encoding: "utf8" })
        .map((name) => join(path, name))
  );
  return files.map((file) => relative(".", file).replaceAll(sep, "/")).sort()
    .filter((file) => file.endsWith("_test.ts"))
    .filter((file) =>
      runtime === "deno" || !DENO_ONLY.some((pattern) => pattern.test(file))
    );
}

/**
 * Returns the tier of a test file or folder.
 *
 * @throws {Error} If it is outside the tiers, where it would never run.
 */
export function findTier(path: string): Tier {
  const folder = /(?:^|\/)tests\/([^/]+)/.exec(path)?.[1];
  const tier = TIERS.find((name) => name === folder);
  if (tier !== undefined) return tier;
  throw new Error(
    `Cannot find the tier of ${path}: move it to tests/{${TIERS.join(",")}}`,
  );
}

/** Returns true if CI also runs the file on Bun and Node. */
export function dependsOnRuntime(file: string): boolean {
  return RUNTIME_FOLDERS.some((folder) => file.startsWith(`${folder}/`));
}

/** Returns true if the file is in a tier whose tests start programs on Node. */
export function mayStartNode(file: string): boolean {
  return /(?:^|\/)tests\/(?:e2e|verify)\//.test(file);
}

/** Returns the paths whose test files share a process with this one. */
export function findBatch(file: string): string {
  const folder = BATCH_FOLDER.exec(file)?.[0];
  if (folder === undefined) return file;
  const part = SIMULATOR_PARTS.find((names) =>
    names.some((name) => file === `${SIMULATOR_RUNS}/${name}_test.ts`)
  );
  if (part !== undefined) return `${SIMULATOR_RUNS}/{${part}}`;
  const joined = JOINED_BATCHES.find((names) =>
    names.some((name) => folder === `tests/unit/${name}`)
  );
  return joined === undefined ? folder : `tests/unit/{${joined}}`;
}

function under(root: string, names: readonly string[]): string[] {
  return names.map((name) => `${root}/${name}`);
}
