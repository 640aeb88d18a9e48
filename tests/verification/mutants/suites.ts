/**
 * Runs the three suites: the conformance kit, the simulator and the tests. A
 * suite finds a mutant by failing on it. Each suite runs as a process in the
 * mutant's copy of the project.
 *
 * @module
 */
import { spawn } from "node:child_process";
import process from "node:process";
import { createInterface } from "node:readline";
import { chooseConfig, type ConfigName } from "../../../tools/choose_config.ts";
import type { ScenarioName } from "../simulator/scenarios.ts";
import type { HuntLine } from "./hunt.ts";

/** How a mutant was found. */
export interface Catch {
  /** The suite that found the mutant. */
  readonly suite: "conformance" | "simulator" | "tests";
  /**
   * Identifies the failure. Depending on the suite, the value is the number of
   * failed cases, the name of the failed check, or the file of the failed test.
   * The value is `hang` or `crash` if the process did not finish.
   */
  readonly by: string;
  /** Describes the failure. */
  readonly message: string;
  /** Seed with which the simulator found the mutant; 0 for other suites. */
  readonly seed: number;
}

/** The mutant does not compile, so its failure proves nothing. */
export class BrokenMutantError extends Error {
  override name = "BrokenMutantError";
}

/**
 * A process without output for this time is killed. A seed takes at most 1 s.
 */
const PATIENCE_SECONDS = 120;

/** How a process ended. */
interface Ending {
  readonly lines: readonly string[];
  readonly errors: string;
  readonly code: number | null;
  readonly hung: boolean;
}

/** Runs the conformance kit in `folder`. */
export async function searchByConformance(
  folder: string,
): Promise<Catch | undefined> {
  const words = ["tests/verification/conformance/main.ts"];
  const { lines, errors, code, hung } = await runIn(folder, words);
  const result = lines.map((line) => /^(\d+) passed, (\d+) failed/.exec(line))
    .findLast((match) => match !== null);
  const found = { suite: "conformance", seed: 0 } as const;
  if (hung) return { ...found, by: "hang", message: "it never ended" };
  if (result === undefined || result === null) {
    if (isNoProgram(errors)) throw new BrokenMutantError(errors);
    return { ...found, by: "crash", message: lastLine(errors) };
  }
  if (code === 0) return undefined;
  const [, passed, failed] = result;
  return {
    ...found,
    by: `${failed} of ${Number(passed) + Number(failed)} cases`,
    message: lines[0] ?? "",
  };
}

/** Which seeds a simulation runs. */
export type Seeds =
  | { readonly from: number; readonly through: number }
  | readonly number[];

/**
 * Runs seeds of the simulator in `folder` until one fails. See `hunt.ts` for
 * the values of `only`.
 */
export async function searchBySimulator(
  folder: string,
  seeds: Seeds,
  only?: "real" | ScenarioName,
): Promise<Catch | undefined> {
  const words = "from" in seeds
    ? [`${seeds.from}`, `${seeds.through}`]
    : [seeds.join(",")];
  if (only !== undefined) words.push(only);
  const { lines, errors, code, hung } = await runIn(folder, [
    "tests/verification/mutants/hunt.ts",
    ...words,
  ]);
  const told: HuntLine[] = lines.map((line) => JSON.parse(line));
  const last = told.at(-1);
  if (last === undefined || last.type === "ready") {
    throw new BrokenMutantError(errors);
  }
  if (last.type === "clean") return undefined;
  const found = { suite: "simulator", seed: last.seed } as const;
  if (last.type === "seed") {
    // The process crashed or was killed during this seed.
    const by = hung ? "hang" : "crash";
    const message = hung ? "the seed never ended" : `exit code ${code}`;
    return { ...found, by, message };
  }
  if (last.isBroken) throw new BrokenMutantError(last.message);
  return { ...found, by: last.by, message: last.message };
}

/** Runs these test files or test folders in `folder` until a test fails. */
export async function searchByTests(
  folder: string,
  tests: readonly string[],
): Promise<Catch | undefined> {
  const config = chosenConfig ??= chooseConfig();
  const { lines, errors, code, hung } = await collect(folder, [
    ...["test", "-A", "--no-check", "--fail-fast", "--config", config],
    ...tests,
  ]);
  if (code === 0) return undefined;
  if (isNoProgram(errors)) throw new BrokenMutantError(errors);
  const found = { suite: "tests", seed: 0 } as const;
  // The list of the failed tests is the last part of the report.
  const at = lines.lastIndexOf(" FAILURES ");
  const test = lines.slice(at + 1).find((line) => line.includes(" => "));
  if (at < 0 || test === undefined) {
    const message = lines.at(-1) ?? lastLine(errors);
    return { ...found, by: hung ? "hang" : "crash", message };
  }
  const name = test.slice(0, test.lastIndexOf(" => "));
  const error = lines.find((line) => line.startsWith("error: ")) ?? "";
  return { ...found, by: lastFile(lines), message: `${name}: ${error}` };
}

/** Returns the path of the last test file that ran, relative to `tests`. */
function lastFile(lines: readonly string[]): string {
  const files = lines.flatMap((line) =>
    /^running \d+ tests? from \.\/tests\/(.+)$/.exec(line)?.[1] ?? []
  );
  return files.at(-1) ?? "unknown file";
}

/**
 * The configuration file that works on this machine. It is chosen only once.
 */
let chosenConfig: ConfigName | undefined;

/**
 * Checks the types of all sources that a mutant may patch.
 *
 * @throws {BrokenMutantError} If there is a type error.
 */
export async function checkTypes(folder: string): Promise<void> {
  for (
    const [config, ...entries] of [
      ["tools/core.json", "src/core/mod.ts"],
      ["deno.json", "mod.ts", "storage/wal/mod.ts", "transports/tcp/mod.ts"],
    ]
  ) {
    const words = ["check", "--quiet", "--config", `${config}`];
    const ending = await collect(folder, [...words, ...entries]);
    if (ending.code !== 0) throw new BrokenMutantError(ending.errors);
  }
}

function runIn(folder: string, words: readonly string[]): Promise<Ending> {
  return collect(folder, [
    ...["run", "-A", "--no-check", "--config", "deno.json"],
    ...words,
  ]);
}

async function collect(
  folder: string,
  args: readonly string[],
): Promise<Ending> {
  const child = spawn(process.execPath, [...args], {
    cwd: folder,
    stdio: ["ignore", "pipe", "pipe"],
    env: { ...process.env, NO_COLOR: "1", TEST_EFFORT: "1" },
  });
  let hung = false;
  const hang = () => {
    hung = true;
    child.kill("SIGKILL");
  };
  // Count seconds instead of using one long timer. After a suspension of both
  // processes, a long timer would expire before the child can write again.
  let silentSeconds = 0;
  const watchdog = setInterval(() => {
    if (++silentSeconds > PATIENCE_SECONDS) hang();
  }, 1_000);
  const lines: string[] = [];
  createInterface({ input: child.stdout }).on("line", (line) => {
    lines.push(line);
    // Deno repeats this line while a test hangs, so it is no sign of progress.
    if (!line.includes("' has been running for over ")) silentSeconds = 0;
  });
  let errors = "";
  child.stderr.setEncoding("utf8").on("data", (text) => errors += text);
  try {
    const code = await new Promise<number | null>((resolve, reject) => {
      child.once("error", reject);
      child.once("close", resolve);
    });
    return { lines, errors, code, hung };
  } finally {
    clearInterval(watchdog);
  }
}

/** Returns true if the error output says that the mutant does not compile. */
function isNoProgram(errors: string): boolean {
  return /SyntaxError|ReferenceError|The module's source code/.test(errors);
}

function lastLine(text: string): string {
  return text.trimEnd().split("\n").at(-1) ?? "";
}
