/**
 * Runs test files on Deno, Bun or Node.
 *
 * The files of a folder share one process. Loading and JIT-compiling the library
 * again for each file would take longer than most tests do.
 *
 * @module
 */
import { readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { chooseConfig } from "../../../tools/choose_config.ts";
import { bundle, findBun, run } from "../../../tools/programs.ts";
import { setUpBun } from "../../../tools/set_up_bun.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { CORES, type Job, runJobs } from "./jobs.ts";
import { type Counts, NO_COUNTS } from "./report.ts";
import { findBatch, type Runtime, SIMULATOR_RUNS } from "./tiers.ts";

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
  batches: readonly Batch[],
  scratch: string,
  flags: readonly string[],
) => (batch: Batch) => Pick<Job, "command" | "env">;

/**
 * Tests spend about half of their time waiting for disks and sockets. The limit
 * leaves each process a block of ports (see `tests/support/ports.ts`).
 */
const CONCURRENCY = Math.min(2 * CORES, 12);

const FILTER_FLAG = /^(?:--filter|--test-name-pattern|-t)=/;

/** The version that `deno bundle` runs. */
const ESBUILD = "esbuild@0.25.5";

const RUNNERS: Readonly<Record<Runtime, Runner>> = {
  deno: (_batches, _scratch, flags) => ({ module, report }) => ({
    command: [
      // `deno task check` checks the types.
      ...[process.execPath, "test", "-A", "--no-check", "-c", chooseConfig()],
      ...[`--junit-path=${report}`, ...flags, module],
    ],
  }),

  bun(_batches, scratch, flags) {
    setUpBun();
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

  node(batches, scratch, flags) {
    // Node 20 cannot load TypeScript, and is missing `Set` methods that the
    // real @std/assert calls.
    writeFileSync(join(scratch, "package.json"), `{ "type": "module" }`);
    bundle(
      ...[
        "--config=deno.offline.json",
        "--code-splitting",
        "--external=cloudflare:workers",
        "--sourcemap=inline",
      ],
      ...[`--outdir=${scratch}`, ...batches.map(({ module }) => module)],
    );
    lowerUsing(scratch);
    return ({ module, report }) => ({
      command: [
        ...["node", "--enable-source-maps", "--test"],
        ...["--test-reporter=spec", "--test-reporter-destination=stdout"],
        ...["--test-reporter=junit", `--test-reporter-destination=${report}`],
        ...[...flags, module.replace(/\.ts$/, ".js")],
      ],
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
  const scratch = temporaryDirectory();
  const batches = writeBatches(runtime, files, scratch);
  const buildCommand = RUNNERS[runtime](batches, scratch, flags);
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

/**
 * Rewrites the `using` declarations in the folder's bundles, because Node 20
 * cannot parse them and `deno bundle` has no option for a target. Nothing is
 * polyfilled, so a test still fails if the library needs a newer API.
 */
function lowerUsing(folder: string): void {
  const bundles = readdirSync(folder)
    .filter((name) => name.endsWith(".js"))
    .map((name) => join(folder, name))
    .filter((file) =>
      /\busing [\w$]+ (?:=|of) /.test(readFileSync(file, "utf8"))
    );
  if (bundles.length === 0) return;
  run("npx", [
    ...["-y", ESBUILD, "--supported:using=false", "--sourcemap=inline"],
    ...["--allow-overwrite", `--outdir=${folder}`, ...bundles],
  ]);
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
    const module = join(folder, `batch_${index}_test.ts`);
    writeFileSync(module, generateModule(runtime, files));
    return { name, files, module, report: `${module}.xml` };
  });
}

function generateModule(runtime: Runtime, files: readonly string[]): string {
  const sentinel = import.meta.resolve("./sentinel.ts");
  // Node 20 starts to run tests at the first `await`, and may finish too early.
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
