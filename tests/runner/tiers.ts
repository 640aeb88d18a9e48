/**
 * Decides where each test file runs. A file's path determines its tier, so a new
 * file cannot be forgotten.
 *
 * The lists hold folders and files below `tests`, or below the tests of the etcd
 * server, without `_test.ts`.
 *
 * @module
 */
import { existsSync, readdirSync, statSync } from "node:fs";
import { join, relative } from "node:path";

/** The runtimes that the tests run on. */
export type Runtime = "deno" | "bun" | "node";

/** `deno task test` runs the first tier, and `.ci/run` the first three. */
export type Tier = "unit" | "integration" | "e2e" | "verify";

const ETCD_TESTS = "contrib/etcd/tests";
const END_TO_END = /^(?:contrib\/etcd\/)?tests\/e2e\//;

/**
 * The library, except for the SQLite machine, storage tools and socket transports,
 * and one smoke test with real processes.
 */
const UNIT = matchPaths([
  "catalog",
  "codec",
  "contracts",
  "core",
  "e2e/package/smoke",
  "edge",
  "host",
  "machines",
  "service",
  "rsm",
  "storage/common",
  "storage/kv",
  "storage/memory",
  "storage/wal",
  "transports/link",
  "util",
]);

/** One test with real processes for each feature. */
const E2E = matchPaths([
  "e2e/admin",
  "e2e/chaos/chaos",
  "e2e/chaos/disaster",
  "e2e/chaos/network_faults",
  "e2e/chaos/register_history",
  "e2e/chaos/rolling",
  "e2e/cli",
  "e2e/docs/groups",
  "e2e/docs/playground",
  "e2e/docs/service",
  "e2e/edge",
  "e2e/examples",
  "e2e/hot_reload",
  "e2e/job_queue/history",
  "e2e/job_queue/page",
  "e2e/job_queue/program",
  "e2e/kv/example",
  "e2e/kv/fragmentation",
  "e2e/kv/groups/groups",
  "e2e/kv/recovery",
  "e2e/kv/websocket",
  "e2e/leaks",
  "e2e/machine/harmful_timers",
  "e2e/machine/operator",
  "e2e/machine/threads",
  "e2e/package",
  "e2e/sqlite/replication",
  "e2e/storage",
  "e2e/transports",
]);
const ETCD_E2E = matchPaths([
  "e2e/docs/security",
  "e2e/server/secure_cluster",
], ETCD_TESTS);

/** What CI repeats on Bun and Node: real files, sockets, threads and encodings. */
const RUNTIME_DEPENDENT = matchPaths([
  "admin/fragmentation",
  "admin/listener",
  "admin/scheduled_backups",
  "admin/server",
  "cli/https",
  "codec",
  "e2e/kv/fragmentation",
  "e2e/package/smoke",
  "golden",
  "host/calls/values",
  "host/engine/clock_sockets",
  "host/engine/failing_disks",
  "host/snapshots/files",
  "host/snapshots/sockets",
  "rpc/fragmentation",
  "rpc/sockets",
  "security/certificates",
  "security/leaks",
  "sqlite",
  "service",
  "storage/common",
  "storage/kv/driver",
  "storage/kv/sqlite",
  "storage/tools/fetch_with_ca",
  "storage/tools/replace",
  "storage/tools/restore",
  "storage/wal/contract",
  "storage/wal/dsync",
  "storage/wal/lock",
  "storage/wal/platform_limits",
  "support",
  "transports",
  "util",
  "verification/simulator/simulate",
  "workers",
]);
const ETCD_RUNTIME_DEPENDENT = matchPaths([
  "etcd/fragments",
  "http/tls",
  "server/certificates",
  "server/leaks",
], ETCD_TESTS);

/** Tests that call Deno's API or command line, or load TypeScript from a guide. */
const DENO_ONLY: readonly RegExp[] = [
  /^tests\/docs\/prefer_leader_test/,
  /^tests\/tools\/(?!std_assert)/,
  /^tests\/security\/file_modes_test/,
  /^tests\/e2e\/(?!chaos\/|hostile\/|kv\/|listener\/|machine\/threads_test|package\/smoke)/,
  /^tests\/e2e\/(?:chaos\/network_faults|kv\/(?:adapters|dashboard|example))_test/,
  /^tests\/verification\/(?:conformance\/main|mutants\/campaign)_test/,
  /^contrib\/etcd\/tests\/(?:architecture_test|e2e\/(?!hostile\/|server\/))/,
];

/** A top-level folder of the tests, or a part of a large one. */
const BATCH_FOLDER =
  /^(?:contrib\/etcd\/)?tests\/(?:(?:examples\/kv|host(?=\/engine)|machines|storage|verification)\/)?[^/]+/;

/** Returns true if the file imports `node:sqlite`, which Node 20 lacks. */
export function needsNode24(file: string): boolean {
  return /^tests\/(?:golden\/|storage\/kv\/|verification\/simulator\/)?sqlite/
    .test(file);
}

/** Returns the test files at or below the paths that `runtime` can run. */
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
  return files.map((file) => relative(".", file)).sort()
    .filter((file) => file.endsWith("_test.ts"))
    .filter((file) =>
      runtime === "deno" || !DENO_ONLY.some((pattern) => pattern.test(file))
    );
}

/** Returns the first tier that runs the file on Deno. */
export function findTier(file: string): Tier {
  if (UNIT(file)) return "unit";
  if (!END_TO_END.test(file)) return "integration";
  return E2E(file) || ETCD_E2E(file) ? "e2e" : "verify";
}

/** Returns true if CI also runs the file on Bun and Node. */
export function dependsOnRuntime(file: string): boolean {
  return RUNTIME_DEPENDENT(file) || ETCD_RUNTIME_DEPENDENT(file);
}

/** Returns the path whose test files share a process with this one. */
export function findBatch(file: string): string {
  if (END_TO_END.test(file)) return file;
  const folder = BATCH_FOLDER.exec(file)?.[0];
  // Node 24 would otherwise run the neighbors of such a file too.
  if (folder === undefined || needsNode24(file) !== needsNode24(folder)) {
    return file;
  }
  return folder;
}

/** @throws {Error} If a path is stale, since its tests would silently leave CI. */
function matchPaths(
  names: readonly string[],
  root = "tests",
): (file: string) => boolean {
  const prefixes = names.map((name) => {
    const path = [`${root}/${name}_test.ts`, `${root}/${name}/`].find(
      existsSync,
    );
    if (path !== undefined) return path;
    throw new Error(
      `Cannot assign ${root}/${name} to a tier: it does not exist`,
    );
  });
  return (file) => prefixes.some((prefix) => file.startsWith(prefix));
}
