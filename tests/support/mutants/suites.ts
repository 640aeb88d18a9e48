/**
 * Runs the tests or the simulator in a copy of the project.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import process from "node:process";
import { chooseConfig } from "../../../tools/choose_config.ts";
import type { Check, SimulatorCheck, TestCheck } from "./plan.ts";

/** How a check failed. */
export interface Failure {
  /** Reproduces the failure. For the simulator, it has only the failed seed. */
  readonly check: Check;
  readonly message: string;
}

/** A check has failed for a reason other than the mutant's bug. */
export class InvalidResultError extends Error {
  override name = "InvalidResultError";
}

/** A process that prints nothing for this long counts as hung. */
const MAX_SILENCE_SECONDS = { default: 30, full: 120 } as const;

/** The errors of a patch that uses a name that does not exist. */
const UNKNOWN_NAME =
  /^.*(ReferenceError: |TypeError: .* is not a function).*$/m;

/** The generated module that imports the test files of a check. */
const TEST_MODULE = "mutant_test.ts";

/**
 * Returns `undefined` if the check passes in `folder`.
 *
 * @throws {InvalidResultError} If the sources do not load, or use an unknown name.
 */
export function runCheck(
  folder: string,
  check: Check,
): Promise<Failure | undefined> {
  switch (check.suite) {
    case "tests":
      return runTests(folder, check);
    case "simulator":
      return runSimulator(folder, check);
  }
}

async function runTests(
  folder: string,
  check: TestCheck,
): Promise<Failure | undefined> {
  const { path, effort } = check;
  const files = path.endsWith(".ts")
    ? [path]
    : (await readdir(join(folder, path), { recursive: true }))
      .filter((name) => name.endsWith("_test.ts")).sort()
      .map((name) => `${path}/${name}`);
  // Deno would load and compile the library again for each separate file.
  const imports = files.map((file) => `import "./${file}";\n`).join("");
  await writeFile(
    join(folder, TEST_MODULE),
    `${imports}console.log("LOADED");\n`,
  );
  const { output, problem } = await runDeno(folder, [
    "test",
    "--fail-fast",
    TEST_MODULE,
  ], effort);
  if (problem === undefined) return undefined;
  if (!/^LOADED$/m.test(output)) throw loadError(output);
  const test = /^ *(.*) \.\.\. FAILED/m.exec(output)?.[1];
  if (test !== undefined) return { check, message: test };
  // Deno prints the name of a test when it starts.
  const running = output.match(/\S.*(?= \.\.\.$)/gm)?.at(-1);
  return { check, message: running ? `${problem} in: ${running}` : problem };
}

async function runSimulator(
  folder: string,
  check: SimulatorCheck,
): Promise<Failure | undefined> {
  const hunt = "tests/verify/mutants/hunt.ts";
  const { output, problem } = await runDeno(folder, [
    "run",
    hunt,
    JSON.stringify(check),
  ]);
  if (problem === undefined) return undefined;
  const seed = output.match(/(?<=^seed )\d+$/gm)?.map(Number).at(-1);
  if (seed === undefined) throw loadError(output);
  const message = /^FAILED (.*)/m.exec(output)?.[1];
  if (message === undefined && check.checkers !== undefined) {
    throw new InvalidResultError(
      `Seed ${seed} ended without a verdict of the checkers: ${problem}`,
    );
  }
  return {
    check: { ...check, from: seed, through: seed },
    message: message ?? problem,
  };
}

function loadError(output: string): InvalidResultError {
  const reason = /^error: (.*)/m.exec(output)?.[1] ?? output;
  return new InvalidResultError(`Cannot load the sources: ${reason}`);
}

/** The result's `problem` is `undefined` if the process has succeeded. */
async function runDeno(
  folder: string,
  [command, ...args]: readonly ["run" | "test", ...string[]],
  effort: TestCheck["effort"] = "default",
): Promise<{ output: string; problem: string | undefined }> {
  const flags = ["-A", "--no-check", `--config=${chooseConfig()}`];
  const { TEST_EFFORT: _, ...env } = process.env;
  const child = spawn(process.execPath, [command, ...flags, ...args], {
    cwd: folder,
    stdio: ["ignore", "pipe", "pipe"],
    env: {
      ...env,
      NO_COLOR: "1",
      ...effort === "full" && { TEST_EFFORT: "1" },
    },
  });
  // Count seconds instead of using one long timer. After a suspension of both
  // processes, a long timer would expire before the child can write again.
  let silentSeconds = 0;
  const watchdog = setInterval(() => {
    if (++silentSeconds > MAX_SILENCE_SECONDS[effort]) child.kill("SIGKILL");
  }, 1_000);
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text: string) => {
      output += text;
      // Deno repeats this message while a test hangs.
      if (!text.includes("has been running for over")) silentSeconds = 0;
    });
  }
  const [code, signal] = await once(child, "close").finally(() =>
    clearInterval(watchdog)
  );
  if (code === 0) return { output, problem: undefined };
  const unknownName = UNKNOWN_NAME.exec(output)?.[0];
  if (unknownName !== undefined) throw new InvalidResultError(unknownName);
  return {
    output,
    problem: child.killed ? "hang" : `crash (${signal ?? code})`,
  };
}
