/**
 * Runs checks as child processes. Each prints one line, and details only if it
 * fails. The complete output stays in `dist/logs`.
 *
 * @module
 */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { open, readFile } from "node:fs/promises";
import { join } from "node:path";
import process from "node:process";
import { chooseConfig } from "../../tools/choose_config.ts";
import {
  addCounts,
  type Counts,
  countTests,
  extractFailures,
  extractRemedies,
  formatCounts,
  NO_COUNTS,
} from "./report.ts";

/** A command that passes if it exits with 0. */
export interface Job {
  readonly name: string;
  readonly command: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** Path of the JUnit report, if the command is a test runner. */
  readonly report?: string;
  /** A job that runs longer is killed as hung. Default: 10. */
  readonly timeoutMinutes?: number;
}

/** The concurrency for jobs that keep one core busy. */
export const CORES: number = navigator.hardwareConcurrency;

/**
 * A test run prints this after its imports. Once a test is registered, Deno ignores
 * an error at the top level of a module, and with it all later files.
 */
export const LOADED = "All test files have loaded";

const LOGS = "dist/logs";
const running = new Set<ChildProcess>();

mkdirSync(LOGS, { recursive: true });
process.on("exit", () => running.forEach(killGroup));
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
  process.on(signal, () => process.exit(130));
}

/** Returns the command that runs one of the repository's programs on Deno. */
export function denoRun(program: string, ...args: readonly string[]): string[] {
  return [
    process.execPath,
    "run",
    "-A",
    "-c",
    chooseConfig(),
    program,
    ...args,
  ];
}

/** Returns a job for a long-running program. Spaces separate its arguments. */
export function programJob(program: string, args: string): Job {
  const command = denoRun(program, ...args.split(" "));
  return { name: `${program} ${args}`, command, timeoutMinutes: 60 };
}

/** Starts the jobs in order, `concurrency` at a time, and adds up their counts. */
export async function runJobs(
  jobs: readonly Job[],
  concurrency: number,
): Promise<Counts> {
  const queue = jobs.values();
  const results: Counts[] = [];
  await Promise.all(Array.from({ length: concurrency }, async () => {
    for (const job of queue) results.push(await runJob(job));
  }));
  return results.reduce(addCounts, NO_COUNTS);
}

/** Prints the totals and exits. A run that found nothing to check fails. */
export function finish(counts: Counts): never {
  console.log(formatCounts(counts));
  const isEmpty = counts.passed + counts.skipped === 0;
  process.exit(counts.failed > 0 || isEmpty ? 1 : 0);
}

/** Exits because the command line is invalid. */
export function refuse(message: string): never {
  console.error(message);
  process.exit(2);
}

async function runJob(job: Job): Promise<Counts> {
  const startMs = performance.now();
  const logPath = join(LOGS, `${job.name.replace(/\W+/g, "_")}.log`);
  const problem = await execute(job, logPath);
  const log = await readFile(logPath, "utf8");
  const counts = countResults(job, problem);

  const seconds = ((performance.now() - startMs) / 1000).toFixed(0);
  const status = counts.failed > 0 ? "FAILED" : "ok    ";
  const tests = Object.entries(counts).filter(([, count]) => count > 0)
    .map(([result, count]) => `${count} ${result}`).join(", ") || "no tests";
  const suffix = job.report === undefined ? "" : ` (${tests})`;
  console.log(`${status} ${seconds.padStart(4)} s  ${job.name}${suffix}`);

  const details = counts.skipped > 0 ? extractRemedies(log) : [];
  if (counts.failed > 0) {
    details.push(...extractFailures(log));
    details.push(`${problem ?? "Tests failed"}. Full output: ${logPath}`);
  }
  for (const line of details) console.log(`    ${line}`);
  return counts;
}

function countResults({ report }: Job, problem: string | undefined): Counts {
  const failed = problem === undefined ? 0 : 1;
  if (report === undefined || !existsSync(report)) {
    return { passed: 1 - failed, failed, skipped: 0 };
  }
  // A crash or a failed hook need not appear in the report.
  const counts = countTests(readFileSync(report, "utf8"));
  return { ...counts, failed: Math.max(counts.failed, failed) };
}

/** Runs the command, and returns what went wrong, if anything. */
async function execute(job: Job, logPath: string): Promise<string | undefined> {
  const { command: [program = "", ...args], report, timeoutMinutes = 10 } = job;
  const log = await open(logPath, "w");
  // In its own process group, a job can be killed with everything it started.
  const child = spawn(program, args, {
    detached: true,
    env: { ...process.env, NO_COLOR: "1", ...job.env },
    stdio: ["ignore", log.fd, log.fd],
  });
  running.add(child);
  const timeout = AbortSignal.timeout(timeoutMinutes * 60_000);
  try {
    const [code, signal] = await once(child, "exit", { signal: timeout });
    if (code !== 0) return `Exited with ${code ?? signal}`;
    if (report === undefined) return undefined;
    if (!isComplete(report)) return "Exited early";
    const hasLoaded = (await readFile(logPath, "utf8")).includes(LOADED);
    return hasLoaded ? undefined : "A test file failed to load";
  } catch (error) {
    return timeout.aborted ? `Killed after ${timeoutMinutes} min` : `${error}`;
  } finally {
    killGroup(child);
    running.delete(child);
    await log.close();
  }
}

function isComplete(report: string): boolean {
  return existsSync(report) &&
    readFileSync(report, "utf8").includes("</testsuites>");
}

function killGroup({ pid }: ChildProcess): void {
  try {
    if (pid !== undefined) process.kill(-pid, "SIGKILL");
  } catch {
    // Every process of the group has already exited.
  }
}
