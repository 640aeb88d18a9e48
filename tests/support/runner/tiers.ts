/**
 * Decides where each test file runs. The first folder below `tests` is the tier.
 *
 * @module
 */
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { dirname, join, relative, sep } from "node:path";

/** The runtimes that the tests run on. */
export type Runtime = "deno" | "bun" | "node";

const TIERS = ["unit", "integration", "e2e", "verify"] as const;

/** `deno task test` runs the first tier, and `.ci/run` the first three. */
export type Tier = typeof TIERS[number];

/** `.ci/run` simulates the seeds from 1 to this number. */
export const CI_SEEDS = 60;

const ETCD_TESTS = "contrib/etcd/tests";

/** Code that reaches real files, sockets, threads or processes. */
const REAL_IO: readonly RegExp[] = [
  /"node:(?:child_process|dgram|dns|fs|http[s2]?|net|sqlite|tls|worker_threads)\b/,
  /from "(?:ws|@hono\/node-server)"|\bnew Worker\(|\bWorkerHost\./,
  // The library opens the socket, on a port that the system chooses.
  /(?:\.\d+|localhost|\]):0\b|\bport: 0\b|\brealIo: true/,
  // Catches tests with a hard-coded port or directory.
  /\bstartMember\(|\bnew WalStorage\(/,
];

/** What CI repeats on Bun and Node even without real I/O, such as encodings. */
export const RUNTIME_DEPENDENT: readonly string[] = [
  ...under("tests/unit", [
    "codec",
    "machines/define/state/inspect",
    "machines/define/realms",
    "member",
    "storage/common",
    "util",
  ]),
  ...under("tests/integration", [
    "golden",
    "host/calls/async_context",
    "host/calls/values",
    "host/defined/live_queries",
    "machines/define/large_calls",
    "machines/define/round_trip",
    "machines/define/state/pages",
    "rpc/live",
    "rpc/protocol",
    "support",
    "transports/http",
  ]),
];

/**
 * Tests with real I/O that only `verify` repeats on Bun and Node, because CI has
 * no time for them. Folders are not allowed, since they would hide new tests.
 */
export const LEFT_TO_VERIFY: readonly string[] = [
  ...under("tests/unit", [
    "catalog/restore",
    "host/member/machine_lifecycle",
    "host/raft_host/starting",
    "host/writes/sessions_files",
    "machines/define/leader/tasks",
    "storage/wal/nesting",
    "transports/link/bulk",
    "transports/link/faults",
    "transports/link/link",
    "transports/link/noise",
    "transports/link/secret_fuzz",
    "transports/link/secret",
    "transports/link/versions",
  ]),
  ...under("tests/integration", [
    "admin/app",
    "admin/backups",
    "admin/caller",
    "admin/problem_codes",
    "admin/problems",
    "admin/suggested_commands",
    "cli/admin_app",
    "cli/cluster_commands",
    "cli/credential_files",
    "cli/data_commands",
    "cli/directory_commands",
    "cli/index_pages",
    "cli/program",
    "cli/purge",
    "cli/requests",
    "cli/restart_plan",
    "cli/restore",
    "cli/servers",
    "cli/task_commands",
    "cli/terminal",
    "codec/shared_references",
    "codec/wide_values",
    "docs/engine_rules",
    "host/engine/partition_sockets",
    "host/engine/small_frames_sockets",
    "host/snapshots/lossy_link",
    "recovery/backup_set",
    "recovery/fetch",
    "recovery/force",
    "recovery/frozen",
    "recovery/hostile",
    "recovery/repair",
    "recovery/restore",
    "recovery/salvage",
    "recovery/start",
    "recovery/survivors",
    "rpc/call_rules",
    "rpc/request_cost",
    "simulator/runs/arguments",
    "sqlite/differential",
    "sqlite/export",
    "sqlite/late_parts",
    "sqlite/latency",
    "sqlite/machine",
    "sqlite/migrations",
    "sqlite/operator",
    "sqlite/orms",
    "sqlite/overload",
    "sqlite/purge",
    "transports/stalled_links",
    "verify/conformance/conformance",
    "verify/conformance/runner",
    "verify/mutants/mutants",
    "workers/feed",
    "workers/interruptions",
    "workers/quota",
    "workers/same_behaviour",
    "workers/service",
    "workers/storage_set",
    "workers/worker_host",
  ]),
  ...under("tests/e2e", [
    "chaos/chaos",
    "examples/kv/groups/groups",
    "examples/kv/recovery",
    "examples/kv/websocket",
    "machines/threads",
  ]),
  ...under(`${ETCD_TESTS}/integration`, [
    "config/config",
    "deploy/deploy",
    "deploy/make_secrets",
    "deploy/monitoring",
    "etcd/clients",
    "etcd/elections",
    "etcd/gateway",
    "etcd/kubernetes",
    "etcd/leases",
    "etcd/limits",
    "etcd/locks",
    "etcd/maintenance",
    "etcd/members",
    "etcd/monitoring",
    "etcd/range",
    "etcd/require_leader",
    "etcd/server",
    "etcd/snapshot",
    "etcd/watch",
    "etcd/witness",
    "http/client_certificates",
    "server/admin",
    "server/credentials",
    "server/etcd",
    "server/program",
  ]),
];

/** Tests that call Deno's API or command line, or load TypeScript from a guide. */
const DENO_ONLY: readonly RegExp[] = [
  /^tests\/integration\/machines\/define\/(?:full_webhooks|model_runs)_test/,
  /^tests\/integration\/docs\/prefer_leader_test/,
  /^tests\/integration\/tools\/(?!std_assert)/,
  /^tests\/integration\/recovery\/(mistakes|storages)_test/,
  /^tests\/integration\/storage\/file_modes_test/,
  /^tests\/integration\/verify\/conformance\/main_test/,
  /^tests\/e2e\/(?:cli|durable_object|environment|leaks|simulator|storage)\//,
  /^tests\/verify\/(?:member|mutants|rpc|soak)\//,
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
  ["storage/common", "storage/kv", "storage/memory_test.ts"],
];

/** Returns true if the file imports `node:sqlite`, which Node 20 lacks. */
export function needsNode24(file: string): boolean {
  return /^tests\/\w+\/(?:(?:golden\/|storage\/kv\/|simulator\/)?sqlite|cli\/purge|catalog\/resources)/
    .test(file);
}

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
  if (RUNTIME_DEPENDENT.some((name) => matchesName(file, name))) return true;
  return findTier(file) !== "verify" &&
    !LEFT_TO_VERIFY.some((name) => file === `${name}_test.ts`) &&
    usesRealIo(file);
}

/**
 * Searches a test and its helpers. The library is left out, because importing an
 * adapter does not mean using it: that takes a directory or a port from the test.
 */
export function usesRealIo(file: string): boolean {
  const paths = new Set([file]);
  for (const path of paths) {
    const code = readFileSync(path, "utf8");
    if (REAL_IO.some((pattern) => pattern.test(code))) return true;
    for (
      const specifier of code.match(/(?<=")\.\.?\/[^"\n]+\.ts(?=")/g) ?? []
    ) {
      const helper = join(dirname(path), specifier);
      if (helper.split(sep).includes("tests") && existsSync(helper)) {
        paths.add(helper);
      }
    }
  }
  return false;
}

/** Returns the paths whose test files share a process with this one. */
export function findBatch(file: string): string {
  const folder = BATCH_FOLDER.exec(file)?.[0];
  // Node 24 would otherwise run the neighbors of such a file too.
  if (folder === undefined || needsNode24(file) !== needsNode24(folder)) {
    return file;
  }
  const joined = JOINED_BATCHES.find((names) =>
    names.some((name) => folder === `tests/unit/${name}`)
  );
  return joined === undefined ? folder : `tests/unit/{${joined}}`;
}

/** @param name A folder, or a file without `_test.ts`. */
export function matchesName(file: string, name: string): boolean {
  return file === `${name}_test.ts` || file.startsWith(`${name}/`);
}

function under(root: string, names: readonly string[]): string[] {
  return names.map((name) => `${root}/${name}`);
}
