/**
 * The steps of `deno task verify`. Split a step that outgrows 20 minutes on two
 * cores, unless only a whole run can check it, as with coverage marks.
 *
 * @module
 */
import type { Prerequisite } from "../requires.ts";
import { CORES, programJob, runJobs } from "./jobs.ts";
import type { Counts } from "./report.ts";
import { runTests } from "./runtimes.ts";
import { findTests, type Runtime } from "./tiers.ts";

/** A part of the verification that can run on its own. */
export interface Step {
  /** `group:part` also runs when only the group is named. */
  readonly name: string;
  readonly description: string;
  readonly requires?: readonly Prerequisite[];
  /** The program that receives the arguments after `--`. */
  readonly program?: string;
  /** Runs the step, starting from `seed` if it is randomized. */
  run(seed: number): Promise<Counts>;
}

interface Campaign extends Omit<Step, "run"> {
  readonly program: string;
  /** Returns the arguments of each run of the program. */
  runs(seed: number): readonly string[];
}

const RUNTIMES: readonly Runtime[] = ["deno", "bun", "node"];
const MUTANT_SHARDS = 4;
const SIMULATOR = "tests/verify/simulator/main.ts";
const CHAOS = "tests/verify/chaos/main.ts";
const SOAK = "tests/verify/soak/main.ts";
const WINDOWS = "tests/verify/windows/main.ts";

const ECOSYSTEM = "tests/verify/package/ecosystem_test.ts";
const INSTALL = "tests/verify/package/install_test.ts";
const BETTER_AUTH = "tests/verify/sqlite/better_auth_test.ts";
const DENO_COMPILE = "tests/verify/docs/deno_executables_test.ts";

/** A file belongs to the first part that matches it, so each runs exactly once. */
const TEST_PARTS = [
  [
    "searches",
    /^tests\/(?:integration\/(?:simulator\/runs|verify)|verify\/(?:explore|mutants|simulator))\//,
    "The tests of the simulator and the other searches",
  ],
  [
    "server",
    /^tests\/(?:e2e|verify)\/(?:chaos|hostile|examples\/kv)\/|^contrib\/etcd\/tests\/(?:e2e|verify)\//,
    "The servers' end-to-end tests",
  ],
  [
    "machines",
    /^tests\/verify\/machines\//,
    "The end-to-end tests of defined machines",
  ],
  [
    "docs",
    /^tests\/(?:e2e|verify)\/(?:docs|package)\//,
    "The end-to-end tests of the guides and the package",
  ],
  ["e2e", /^tests\/(?:e2e|verify)\//, "The other end-to-end tests"],
  ["tests", /^/, "All unit and integration tests"],
] as const;

function testSteps(runtime: Runtime): Step[] {
  const parts = Map.groupBy(
    findTests(runtime).filter((file) =>
      ![ECOSYSTEM, INSTALL, BETTER_AUTH, DENO_COMPILE].includes(file)
    ),
    (file) => TEST_PARTS.find(([, pattern]) => pattern.test(file))?.[0],
  );
  // Some parts have only tests that need Deno.
  const runnable = TEST_PARTS.filter(([part]) => parts.has(part));
  return runnable.toReversed().map(([part, , what]) => ({
    name: `${runtime}:${part}`,
    description: `${what} on ${runtime}, at full effort`,
    run: () =>
      runTests(runtime, parts.get(part) ?? [], { env: { TEST_EFFORT: "1" } }),
  }));
}

/** The runs are sequential, because each uses every core or measures time. */
function campaign({ runs, ...step }: Campaign): Step {
  return {
    ...step,
    run: (seed) =>
      runJobs(runs(seed).map((args) => programJob(step.program, args)), 1),
  };
}

function seedRange(first: number, count: number): string {
  return `--seeds ${first}..${first + count - 1}`;
}

/** All steps, in the order in which they run. */
export const STEPS: readonly Step[] = [
  ...RUNTIMES.flatMap(testSteps),
  {
    name: "ecosystem",
    description: "The tutorial, Vitest and Next.js with the newest packages",
    run: () => runTests("deno", [ECOSYSTEM]),
  },
  {
    name: "better-auth",
    description: "Better Auth's newest adapter suite on SQLite, during kills",
    run: () => runTests("deno", [BETTER_AUTH]),
  },
  {
    name: "install",
    description: "The package and the git URL with the newest package managers",
    run: () => runTests("deno", [INSTALL]),
  },
  {
    name: "compile",
    description: "The tutorial's executables, built with deno compile",
    requires: ["denort"],
    run: () => runTests("deno", [DENO_COMPILE]),
  },
  campaign({
    name: "sim:cluster",
    description: "2,000 fresh seeds, which must reach every coverage mark",
    program: SIMULATOR,
    runs: (seed) => [`--workers ${CORES} ${seedRange(seed, 2_000)}`],
  }),
  campaign({
    name: "sim:moves",
    description: "2,000 fresh seeds of a catalog, which must reach every pair",
    program: SIMULATOR,
    runs: (
      seed,
    ) => [`--workers ${CORES} --scenario moves ${seedRange(seed, 2_000)}`],
  }),
  campaign({
    name: "sim:remote",
    description:
      "1,000 fresh seeds of remote commands during restores and moves",
    program: SIMULATOR,
    runs: (
      seed,
    ) => [`--workers ${CORES} --scenario remote ${seedRange(seed, 1_000)}`],
  }),
  campaign({
    name: "sim:machines",
    description: "Fresh seeds with the key-value machine and with SQLite",
    program: SIMULATOR,
    runs: (seed) => [
      `--workers ${CORES} --machine kv ${seedRange(seed, 100)}`,
      `--workers ${CORES} --scenario sqlite ${seedRange(seed, 150)}`,
    ],
  }),
  campaign({
    name: "crash",
    description: "Recover the log from 200,000 simulated crash states",
    program: "tests/verify/crash/main.ts",
    runs: (seed) => [`--seed ${seed} --states 200000`],
  }),
  campaign({
    name: "explore",
    description: "Visit every state of a small group",
    program: "tests/verify/explore/main.ts",
    runs: () => ["--members 3 --entries 1"],
  }),
  ...Array.from({ length: MUTANT_SHARDS }, (_, index) =>
    campaign({
      name: `mutants:${index + 1}`,
      description: `Catch injected bugs, part ${index + 1} of ${MUTANT_SHARDS}`,
      program: "tests/verify/mutants/main.ts",
      runs: () => [`--workers ${CORES} --shard ${index + 1}/${MUTANT_SHARDS}`],
    })),
  campaign({
    name: "chaos:kills",
    description:
      "Kill members of a mixed-runtime cluster, on each transport with TLS",
    requires: ["nginx"],
    program: CHAOS,
    runs: (seed) =>
      ["tcp", "http", "websocket"].map((transport) =>
        `--seed ${seed} --busy --runtime mixed --tls --transport ${transport} --faults killed,killed`
      ),
  }),
  campaign({
    name: "chaos:network",
    description: "Pause and partition members, delay packets and fill disks",
    requires: ["namespaces", "packet delay"],
    program: CHAOS,
    runs: (seed) => [`--seed ${seed} --busy --network`],
  }),
  campaign({
    name: "chaos:databases",
    description: "Kill, pause and cut off members on SQLite and on Deno KV",
    requires: ["namespaces"],
    program: CHAOS,
    // With an even seed, the members take snapshots all the time.
    runs: (seed) =>
      ["sqlite", "deno-kv"].map((storage) =>
        `--seed ${
          seed - seed % 2
        } --busy --network --storage ${storage} --faults killed,paused,cut,killed`
      ),
  }),
  campaign({
    name: "chaos:partial",
    description: "Keep writing while links fail in part, on each transport",
    requires: ["namespaces"],
    program: "tests/verify/chaos/partial/main.ts",
    runs: (seed) => [`--seed ${seed}`],
  }),
  campaign({
    name: "chaos:sqlite",
    description: "Transfer money in SQLite during kills and partitions",
    requires: ["namespaces"],
    program: "tests/verify/sqlite/chaos.ts",
    runs: (seed) => [`--seed ${seed}`],
  }),
  campaign({
    name: "scale:sqlite",
    description: "Load 1 GB of SQLite through kills, a new member and a backup",
    requires: ["linux"],
    program: "tests/verify/sqlite/scale/main.ts",
    runs: (seed) => [`--seed ${seed}`],
  }),
  campaign({
    name: "model",
    description: "Check services against a model in 1,000 runs with faults",
    program: "tests/support/machines/model/main.ts",
    runs: (seed) => [seedRange(seed, 1_000)],
  }),
  campaign({
    name: "rolling",
    description: "Restart every member under load without a failed request",
    program: "tests/verify/chaos/rolling_main.ts",
    runs: () => ["--runtime deno"],
  }),
  campaign({
    name: "hostile",
    description: "Attack Raft ports, remote calls and the data routes",
    requires: ["procps"],
    program: "tests/verify/hostile/main.ts",
    runs: (seed) => [
      `--seed ${seed} --frames 40000 --connections 1000`,
      `--seed ${seed} --frames 4000 --connections 400 --transport websocket --runtime workerd`,
      `--seed ${seed} --routes`,
      "--growth",
    ],
  }),
  campaign({
    name: "overload",
    description: "Overload a service through its API without an election",
    requires: ["linux"],
    program: "tests/verify/overload/main.ts",
    runs: (seed) => RUNTIMES.map((it) => `--seed ${seed} --runtime ${it}`),
  }),
  campaign({
    name: "links",
    description: "Send large commands over slow links without an election",
    requires: ["linux"],
    program: "tests/verify/links/main.ts",
    runs: () => [""],
  }),
  campaign({
    name: "moves",
    description: "Move tenants, with a kill or a partition at each step",
    requires: ["namespaces", "nginx"],
    program: "tests/verify/moves/main.ts",
    runs: (seed) => [`--seed ${seed}`],
  }),
  campaign({
    name: "etcd",
    description: "Compare responses with a real etcd, and run etcdctl",
    requires: ["etcd"],
    program: "contrib/etcd/tests/verify/etcd/main.ts",
    runs: (seed) => [`--seed ${seed}`],
  }),
  campaign({
    name: "h2spec",
    description: "Check the HTTP/2 of the etcd port",
    requires: ["h2spec"],
    program: "contrib/etcd/tests/verify/h2spec/main.ts",
    runs: () => [""],
  }),
  campaign({
    name: "kubernetes",
    description: "Kill the leader under a real Kubernetes API server",
    requires: ["linux", "kubernetes"],
    program: "contrib/etcd/tests/verify/kubernetes/main.ts",
    runs: () => ["--kills 20"],
  }),
  campaign({
    name: "windows:main",
    description: "Run the README's commands and the log under Wine",
    requires: ["linux", "wine"],
    program: WINDOWS,
    runs: () => ["kv deno bun", "test"],
  }),
  campaign({
    name: "windows:node",
    description: "Run the log on Node, and stop npx's children, under Wine",
    requires: ["linux", "wine", "Node for Windows"],
    program: WINDOWS,
    runs: () => ["npx node"],
  }),
  campaign({
    name: "bench",
    description: "Check that the benchmarks still run",
    program: "bench/main.ts",
    runs: () => ["--quick --seconds 0.3"],
  }),
  {
    name: "soak",
    description:
      "Run the job queue under faults for an hour, and look for leaks",
    requires: ["namespaces"],
    program: SOAK,
    run(seed) {
      const job = programJob(SOAK, `--seed ${seed}`);
      return runJobs([{ ...job, timeoutMinutes: 80 }], 1);
    },
  },
];
