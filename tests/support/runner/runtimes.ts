/**
 * Runs test files on Deno, Bun or Node.
 *
 * The files of a folder share one process. Loading and JIT-compiling the library
 * again for each file would take longer than most tests do.
 *
 * @module
 */
import { statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { chooseConfig } from "../../../tools/choose_config.ts";
import { fillNodeModules } from "../../../tools/node_modules.ts";
import { findBun } from "../../../tools/programs.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { CORES, type Job, runJobs } from "./jobs.ts";
import { requireNode } from "./node_version.ts";
import { type Counts, NO_COUNTS } from "./report.ts";
import {
  findBatch,
  mayStartNode,
  type Runtime,
  SIMULATOR_RUNS,
} from "./tiers.ts";

/** Options of {@linkcode runTests}. */
export interface TestOptions {
  /** Flags for the runtime's test runner. */
  readonly flags?: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
}

/** Test files that share a process. */
interface Batch {
  readonly name: string;
  readonly files: readonly string[];
  /** A generated module that imports the files. */
  readonly module: string;
  readonly report: string;
}

/** Prepares a runtime, and returns the function that builds its commands. */
type Runner = (
  scratch: string,
  flags: readonly string[],
) => (batch: Batch) => Pick<Job, "command" | "env">;

/**
 * Tests spend about half of their time waiting for disks and sockets. The limit
 * leaves each process a block of ports (see `tests/support/ports.ts`).
 */
const CONCURRENCY = Math.min(2 * CORES, 12);

const FILTER_FLAG = /^(?:--filter|--test-name-pattern|-t)=/;

const NODE_HOOKS = import.meta.resolve("./node_hooks.ts");

const RUNNERS: Readonly<Record<Runtime, Runner>> = {
  deno: (_scratch, flags) => ({ module, report }) => ({
    command: [
      // `deno task check` checks the types.
      ...[process.execPath, "test", "-A", "--no-check", "-c", chooseConfig()],
      ...[`--junit-path=${report}`, ...flags, module],
    ],
  }),

  bun(scratch, flags) {
    fillNodeModules();
    const bun = findBun();
    return ({ module, report }) => ({
      command: [
        ...[bun, "test", "--reporter=junit", `--reporter-outfile=${report}`],
        ...[...flags, module],
      ],
      // `bun test` emits no exit event, so tests cannot remove their own files.
      env: { TMPDIR: scratch },
    });
  },

  node(scratch, flags) {
    fillNodeModules();
    return ({ module, report }) => ({
      command: [
        ...["node", `--import=${NODE_HOOKS}`, "--test"],
        ...["--test-reporter=spec", "--test-reporter-destination=stdout"],
        ...["--test-reporter=junit", `--test-reporter-destination=${report}`],
        ...[...flags, module],
      ],
      // The batches share the work of stripping types and compiling.
      env: { NODE_COMPILE_CACHE: join(scratch, "compile_cache") },
    });
  },
};

/** Runs the files, prints a line per batch, and returns the totals. */
export async function runTests(
  runtime: Runtime,
  files: readonly string[],
  { flags = [], env = {} }: TestOptions = {},
): Promise<Counts> {
  if (files.length === 0) return NO_COUNTS;
  if (runtime === "node" || files.some(mayStartNode)) requireNode();
  const scratch = temporaryDirectory();
  const batches = writeBatches(runtime, files, scratch);
  const buildCommand = RUNNERS[runtime](scratch, flags);
  const jobs = batches.map((batch): Job => {
    const runner = buildCommand(batch);
    return {
      name: runtime === "deno" ? batch.name : `${batch.name} on ${runtime}`,
      command: runner.command,
      env: { ...runner.env, ...env },
      report: batch.report,
      isFiltered: flags.some((flag) => FILTER_FLAG.test(flag)),
    };
  });
  return await runJobs(jobs, CONCURRENCY);
}

function writeBatches(
  runtime: Runtime,
  files: readonly string[],
  folder: string,
): Batch[] {
  // The largest batches start first, so that the cores finish together. A
  // missing file must fail only its own batch.
  const sizeOf = (batch: readonly string[]) =>
    batch.reduce(
      (sum, file) =>
        sum + (statSync(file, { throwIfNoEntry: false })?.size ?? 0),
      0,
    );
  // The simulator's runs are small files, but take the longest.
  const rankOf = (name: string) => name.startsWith(SIMULATOR_RUNS) ? 0 : 1;
  const groups = [...Map.groupBy(files, findBatch)]
    .sort(([, a], [, b]) => sizeOf(b) - sizeOf(a))
    .sort(([a], [b]) => rankOf(a) - rankOf(b));
  return groups.map(([name, files], index) => {
    const module = join(folder, `batch_${index}_test.mts`);
    writeFileSync(module, generateModule(runtime, files));
    return { name, files, module, report: `${module}.xml` };
  });
}

function generateModule(runtime: Runtime, files: readonly string[]): string {
  const sentinel = import.meta.resolve("./sentinel.ts");
  // Only Deno needs help to report a file that fails to load.
  const load = (url: URL) =>
    runtime === "deno"
      ? `await import("${url}").catch(reportLoadError);`
      : `import "${url}";`;
  return [
    `import { registerSentinel, reportLoadError } from "${sentinel}";`,
    ...files.map((file) => load(pathToFileURL(file))),
    "registerSentinel();",
  ].join("\n");
}
