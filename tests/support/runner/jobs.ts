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
import { chooseConfig } from "../../../tools/choose_config.ts";
import {
  addCounts,
  type Counts,
  countTests,
  extractFailures,
  extractRemedies,
  formatCounts,
  hasSentinel,
  NO_COUNTS,
} from "./report.ts";

/** A command that passes if it exits with 0. */
export interface Job {
  readonly name: string;
  readonly command: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
  /** Path of the JUnit report, if the command is a test runner. */
  readonly report?: string;
  /** True if a filter selects only some of the tests. */
  readonly isFiltered?: boolean;
  /** A job that runs longer is killed as hung. Default: 20. */
  readonly timeoutMinutes?: number;
}

/** The concurrency for jobs that keep one core busy. Default: all cores. */
export const CORES: number = Number(process.env["TEST_CORES"]) ||
  navigator.hardwareConcurrency;

/**
 * In its own process group, a job can be killed with everything it started. On
 * Windows, the runtimes already end a process's children together with it.
 */
const HAS_PROCESS_GROUPS = process.platform !== "win32";

const LOGS = "dist/logs";
const running = new Set<ChildProcess>();

mkdirSync(LOGS, { recursive: true });
// The jobs must end before their temporary directories are removed.
process.prependListener("exit", () => running.forEach(killGroup));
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
  const command = denoRun(program, ...args.split(" ").filter(Boolean));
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

/** Prints the totals and exits. A run in which nothing passed fails. */
export function finish(counts: Counts): never {
  console.log(formatCounts(counts));
  process.exit(counts.failed > 0 || counts.passed === 0 ? 1 : 0);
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
  if (report === undefined) return { passed: 1 - failed, failed, skipped: 0 };
  // A crash or a failed hook need not appear in the report.
  const counts = countTests(readReport(report));
  return { ...counts, failed: Math.max(counts.failed, failed) };
}

/** Runs the command, and returns what went wrong, if anything. */
async function execute(job: Job, logPath: string): Promise<string | undefined> {
  const { command: [program = "", ...args], timeoutMinutes = 20 } = job;
  const log = await open(logPath, "w");
  const child = spawn(program, args, {
    detached: HAS_PROCESS_GROUPS,
    env: { ...process.env, NO_COLOR: "1", ...job.env },
    stdio: ["ignore", log.fd, log.fd],
  });
  running.add(child);
  const timeout = AbortSignal.timeout(timeoutMinutes * 60_000);
  try {
    const [code, signal] = await once(child, "exit", { signal: timeout });
    return code === 0 ? checkReport(job) : `Exited with ${code ?? signal}`;
  } catch (error) {
    return timeout.aborted ? `Killed after ${timeoutMinutes} min` : `${error}`;
  } finally {
    killGroup(child);
    running.delete(child);
    await log.close();
  }
}

function checkReport({ report, isFiltered }: Job): string | undefined {
  if (report === undefined || isFiltered) return undefined;
  const xml = readReport(report);
  if (!hasSentinel(xml)) {
    return "Some tests did not run: look for only(), exit() or top-level await";
  }
  const { passed, failed, skipped } = countTests(xml);
  return passed + failed + skipped === 0 ? "Found no tests" : undefined;
}

function readReport(path: string): string {
  return existsSync(path) ? readFileSync(path, "utf8") : "";
}

function killGroup(child: ChildProcess): void {
  try {
    if (!HAS_PROCESS_GROUPS) child.kill("SIGKILL");
    else if (child.pid !== undefined) process.kill(-child.pid, "SIGKILL");
  } catch {
    // Every process of the group has already exited.
  }
}
