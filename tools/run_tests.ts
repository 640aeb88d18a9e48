/**
 * Runs the tests on three runtimes. Deno runs the sources. Node and Bun run
 * bundles, so that they need no package.json, node_modules or second import
 * map.
 *
 * Usage: `deno run -A tools/run_tests.ts [option…] [word…]` with the
 * options `--all` and `--runtime deno|node|bun`. Words select the test files
 * whose paths contain one of them.
 *
 * Without arguments, the longest tests are skipped, and Node and Bun only run
 * the files that may behave differently there, see {@linkcode reachesOut}.
 * With any argument, the longest tests run too, and Node and Bun run all files
 * except {@linkcode searches}. With words, all selected files run everywhere.
 *
 * @module
 */
import { chooseConfig, type ConfigName } from "./choose_config.ts";
import { describeVerdict, failures, readVerdict } from "./test_report.ts";
import type { Runtime, Verdict } from "./test_report.ts";
import {
  loadedBy,
  type ModuleGraph,
  reachesOut,
  readModuleGraph,
} from "./module_graph.ts";
import { bundle, findBun } from "./programs.ts";
import { writeTestModules } from "./test_modules.ts";

const reportFolder = "dist/reports";

/** A run that prints nothing for this long is killed. */
const patienceMs = 6 * 60_000;

/** Time between two lines that report the progress of a run. */
const progressMs = 15_000;

/** Matches the line of a passed test in the output of Deno, Node and Bun. */
const passedTest = /\.\.\. ok \(|^ *✔ |^\(pass\) /gm;

/** Deno prints this message repeatedly for a slow test. */
const stillRunning = /'.*' has been running for over .*/;

/** Time limit for a single test on Bun. */
const testPatienceMs = 2 * 60_000;

/**
 * Time limit on Node, which treats a whole module with many files as one test.
 */
const modulePatienceMs = 20 * 60_000;

/**
 * Number of parallel modules. It exceeds the number of cores because many
 * modules mostly wait.
 */
const parallelCount = 2 * navigator.hardwareConcurrency;

/** Tests that only work on Deno. */
const denoOnly: readonly string[] = [
  "tests/tools/architecture_test.ts",
  "tests/e2e/",
  "tests/tools/hazards_test.ts",
];

/** Long tests that rarely fail. A run without arguments skips them. */
const campaigns: readonly string[] = [
  "tests/e2e/chaos/chaos_test.ts",
  "tests/e2e/chaos/disaster_test.ts",
  "tests/verification/mutants/",
  "tests/e2e/docs/service_test.ts",
];

/**
 * Long scenarios that use files, sockets or processes but test the logic of the
 * library. Shorter tests cover the differences between runtimes. So a run
 * without arguments skips these scenarios on Node and Bun.
 */
const scenarios: readonly string[] = [
  "tests/e2e/chaos/",
  "tests/verification/conformance/",
  "tests/e2e/kv/addresses_test.ts",
  "tests/e2e/kv/connections_test.ts",
  "tests/e2e/kv/recovery_test.ts",
  "tests/e2e/kv/stopping_test.ts",
  "tests/verification/mutants/",
  "tests/verification/simulator/",
  "tests/storage/tools/",
  "tests/codec/wire_fuzz_test.ts",
];

/**
 * Long searches with simulated clocks, disks and networks. They find logic
 * errors. The logic is the same on every runtime, so these searches run only on
 * Deno. Other tests run the same code on Node and Bun.
 */
const searches: readonly string[] = [
  "tests/verification/explore/",
  "tests/verification/simulator/bugs_test.ts",
  "tests/verification/simulator/kv_test.ts",
  "tests/verification/simulator/protocol_checks_test.ts",
];

interface Arguments {
  /** Whether to run the longest tests, and more files on Node and Bun. */
  readonly all: boolean;
  readonly runtimes: readonly Runtime[];
  readonly words: readonly string[];
}

interface Program {
  readonly command: string;
  readonly args: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
}

interface Setting {
  readonly config: ConfigName;
  /**
   * Folder for the bundles of this run. Parallel runs use different folders.
   */
  readonly folder: string;
}

function parseArguments(args: readonly string[]): Arguments {
  const words: string[] = [];
  let runtimes: readonly Runtime[] = ["deno", "node", "bun"];
  for (let at = 0; at < args.length; at++) {
    const word = args[at] ?? "";
    if (word === "--all") continue;
    if (word === "--runtime") {
      runtimes = [parseRuntime(args[++at])];
    } else if (word.startsWith("-")) {
      throw new TypeError(`Cannot run tests: unknown option "${word}"`);
    } else {
      words.push(word);
    }
  }
  return { all: args.length > 0, runtimes, words };
}

function parseRuntime(word: string | undefined): Runtime {
  if (word === "deno" || word === "node" || word === "bun") return word;
  throw new TypeError(
    `Cannot run tests: the runtime is "${word}", expected deno, node or bun`,
  );
}

/** Returns all test files, or those whose path contains one of `words`. */
function chooseTests(
  files: readonly string[],
  words: readonly string[],
): string[] {
  const tests = files.filter((path) => /^tests\/.*_test\.ts$/.test(path));
  if (words.length === 0) return tests;
  return tests.filter((path) => words.some((word) => path.includes(word)));
}

/** Returns the files that also run on Node and Bun. */
function choosePortable(
  files: readonly string[],
  graph: ModuleGraph,
  { all, words }: Arguments,
): string[] {
  const portable = without(files, denoOnly);
  if (words.length > 0) return portable;
  const others = without(portable, searches);
  if (all) return others;
  return without(others, scenarios).filter((path) => reachesOut(graph, path));
}

function without(
  files: readonly string[],
  prefixes: readonly string[],
): string[] {
  return files.filter((path) =>
    !prefixes.some((prefix) => path.startsWith(prefix))
  );
}

/**
 * Bundles test modules into one folder and returns the paths of the bundles.
 */
async function bundleTests(
  { config, folder }: Setting,
  modules: readonly string[],
): Promise<string[]> {
  bundle(
    ...["--config", config, "--code-splitting", "--sourcemap=inline"],
    ...[`--outdir=${folder}`, ...modules],
  );
  // Tells Node that .js files are ES modules.
  const manifest = `${folder}/package.json`;
  await Deno.writeTextFile(manifest, `{ "type": "module" }\n`);
  return modules.map((path) => bundleOf(path, folder));
}

/** Returns the path of a module's bundle in a folder. */
function bundleOf(path: string, folder: string): string {
  return `${folder}${
    path.slice(path.lastIndexOf("/")).replace(/\.ts$/, ".js")
  }`;
}

/**
 * Programs that tests start as processes or threads, and the environment
 * variables that contain the paths of their bundles.
 */
const programs: Readonly<Record<string, string>> = {
  BALSA_KV_ENTRY: "examples/kv/main.ts",
  BALSA_TEST_WORKER: "tests/workers/journal_worker.ts",
};

/**
 * Bundles the programs that tests start. If this fails, prints the error and
 * continues, because most tests need no program.
 */
function bundlePrograms(folder: string): void {
  for (const [name, source] of Object.entries(programs)) {
    try {
      // With code splitting, a command loads only the parts that it needs.
      bundle("--code-splitting", `--outdir=${folder}/${name}`, source);
    } catch (error) {
      console.error(error instanceof Error ? error.message : error);
    }
  }
}

function programFor(
  runtime: Runtime,
  { config, folder }: Setting,
  modules: readonly string[],
): Program {
  // Tests start programs on their own runtime. Node and Bun need the bundles.
  const env = Object.fromEntries(
    Object.entries(programs).map(([name, source]) => [
      name,
      bundleOf(source, `${folder}/${name}`),
    ]),
  );
  switch (runtime) {
    case "deno":
      return {
        command: Deno.execPath(),
        args: [
          // Types are checked by the task `check`, not here.
          ...["test", "-A", "--no-check", "--parallel", "--config", config],
          ...["--sanitize-ops", "--sanitize-resources", ...modules],
        ],
        env: {
          DENO_JOBS: `${parallelCount}`,
          // Tests start this bundle. It starts faster than the sources. If it
          // is empty, they start the sources.
          BALSA_KV_ENTRY: env["BALSA_KV_ENTRY"] ?? "",
        },
      };
    case "node":
      return {
        command: "node",
        args: [
          "--import=./tools/fast_node_tests.mjs",
          ...["--enable-source-maps", "--test", "--test-reporter=spec"],
          // After a failed assertion, a test may leave a server open. Without this
          // flag, its module would never end, and the failure would stay hidden.
          "--test-force-exit",
          `--test-timeout=${modulePatienceMs}`,
          `--test-concurrency=${parallelCount}`,
          ...modules,
        ],
        env,
      };
    case "bun":
      return {
        command: findBun(),
        args: [
          ...["test", "--timeout", `${testPatienceMs}`],
          `--parallel=${parallelCount}`,
          ...modules.map((path) => `./${path}`),
        ],
        env,
      };
  }
}

async function run(
  runtime: Runtime,
  program: Program,
  showAll: boolean,
): Promise<Verdict> {
  const startedAtMs = performance.now();
  const child = spawn(program);
  running.add(child);
  const overdue = new AbortController();
  const giveUp = () => {
    overdue.abort();
    killGroup(child);
  };
  let timer = setTimeout(giveUp, patienceMs);
  const elapsed = () => (performance.now() - startedAtMs) / 1000;
  let passedCount = 0;
  const progress = setInterval(() => {
    const state = `${passedCount} passed so far (${elapsed().toFixed(0)} s)`;
    if (!showAll) console.log(`       ${runtime}: ${state}`);
  }, progressMs);
  const take = async (part: string) => {
    passedCount += part.match(passedTest)?.length ?? 0;
    if (!stillRunning.test(part)) {
      clearTimeout(timer);
      timer = setTimeout(giveUp, patienceMs);
    }
    if (showAll) await Deno.stdout.write(new TextEncoder().encode(part));
  };
  const [output, errors, status] = await Promise.all([
    collect(child.stdout, overdue.signal, take),
    collect(child.stderr, overdue.signal, take),
    child.status,
  ]);
  clearTimeout(timer);
  clearInterval(progress);
  running.delete(child);
  const text = plain(`${output}\n${errors}`);
  const path = `${reportFolder}/${runtime}.log`;
  await Deno.mkdir(reportFolder, { recursive: true });
  await Deno.writeTextFile(path, text);
  const verdict = readVerdict(runtime, text, status.success);
  console.log(describeVerdict(verdict, elapsed()));
  if (overdue.signal.aborted) {
    const hanging = stillRunning.exec(text)?.[0] ?? "a test";
    console.log(`The run was killed because it made no progress: ${hanging}`);
  }
  if (!verdict.passed && !showAll) {
    console.log(`${failures(runtime, text)}\n(full output in ${path})\n`);
  }
  return verdict;
}

/** Running child processes. They must not outlive this process. */
const running = new Set<Deno.ChildProcess>();

function stopAll(): void {
  for (const child of running) killGroup(child);
  Deno.exit(130);
}

function spawn(program: Program): Deno.ChildProcess {
  try {
    return new Deno.Command(program.command, {
      args: [...program.args],
      env: { NO_COLOR: "1", ...program.env },
      detached: true,
      stdin: "null",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
  } catch (cause) {
    const message = `Cannot run tests: ${program.command} is not on the PATH`;
    throw new Error(message, { cause });
  }
}

/** Kills a program with its children. Node starts a process per test file. */
function killGroup(child: Deno.ChildProcess): void {
  Deno.kill(-child.pid, "SIGKILL");
}

/** Reads until the end of the stream or until the run is aborted. */
async function collect(
  stream: ReadableStream<Uint8Array<ArrayBuffer>>,
  overdue: AbortSignal,
  take: (part: string) => Promise<void>,
): Promise<string> {
  let text = "";
  const keep = new WritableStream<string>({
    async write(part) {
      text += part;
      await take(part);
    },
  });
  await stream.pipeThrough(new TextDecoderStream())
    .pipeTo(keep, { signal: overdue })
    .catch((error) => {
      if (!overdue.aborted) throw error;
    });
  return text;
}

/** Removes terminal colours. */
function plain(text: string): string {
  // deno-lint-ignore no-control-regex -- matches escape sequences
  return text.replaceAll(/\x1b\[[0-9;]*m/g, "");
}

async function main(): Promise<number> {
  const args = parseArguments(Deno.args);
  const { all, runtimes, words } = args;
  const [config, graph] = await Promise.all([
    chooseConfig(),
    readModuleGraph(),
  ]);
  const found = chooseTests(graph.files, words);
  const files = all ? found : without(found, campaigns);
  if (files.length === 0) {
    throw new Error(`Cannot run tests: no file matches ${words.join(", ")}`);
  }
  const portable = choosePortable(files, graph, args);
  const scope = all ? "" : "; --all runs more there";
  console.log(
    `${files.length} test files (${portable.length} on Node and Bun${scope}), ` +
      `@std/assert by ${config}`,
  );
  const setting = { config, folder: `dist/tests-${Deno.pid}` };
  const sources = await Deno.makeTempDir({ prefix: "balsa-tests-" });
  await Deno.mkdir(setting.folder, { recursive: true });
  Deno.addSignalListener("SIGINT", stopAll);
  Deno.addSignalListener("SIGTERM", stopAll);
  try {
    let bundles: readonly string[] = [];
    if (portable.length > 0 && runtimes.some(isBundled)) {
      const modules = await writeTestModules(sources, portable);
      bundles = await bundleTests(setting, modules);
    }
    if (bundles.length > 0 || files.some((path) => usesBundle(graph, path))) {
      bundlePrograms(setting.folder);
    }
    const modules = await writeTestModules(sources, files);
    const showAll = words.length > 0;
    const runOn = async (runtime: Runtime): Promise<boolean> => {
      const chosen = isBundled(runtime) ? bundles : modules;
      if (chosen.length === 0) return true;
      const program = programFor(runtime, setting, chosen);
      return (await run(runtime, program, showAll)).passed;
    };
    const passed: boolean[] = [];
    for (const runtime of runtimes) passed.push(await runOn(runtime));
    return passed.every(Boolean) ? 0 : 1;
  } finally {
    await Deno.remove(sources, { recursive: true });
    await Deno.remove(setting.folder, { recursive: true });
  }
}

function isBundled(runtime: Runtime): boolean {
  return runtime !== "deno";
}

/** Returns true if a test starts members from `BALSA_KV_ENTRY` on Deno. */
function usesBundle(graph: ModuleGraph, test: string): boolean {
  return loadedBy(graph, test).has("tests/e2e/chaos/program.ts");
}

try {
  Deno.exit(await main());
} catch (error) {
  console.error(error instanceof Error ? error.message : error);
  Deno.exit(1);
}
