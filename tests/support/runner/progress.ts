/**
 * Runs steps of `deno task verify` and records their outcomes, so that an
 * interrupted run can be resumed.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  readFileSync,
  renameSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { requires } from "../requires.ts";
import { addCounts, type Counts, NO_COUNTS } from "./report.ts";
import type { Step } from "./steps.ts";

/** The latest run of a step. */
export interface StepRecord {
  readonly status: "unfinished" | "passed" | "failed";
  readonly seed: number;
  readonly commit: string;
  readonly counts: Counts;
}

/** Options of {@linkcode runSteps}. */
export interface RunOptions {
  /** The folder of the records. */
  readonly folder: string;
  readonly seed: number;
  /** Keeps the steps that have passed, and the seeds of the others. */
  readonly resume: boolean;
}

/** Runs the steps in order, and returns the totals. Skipped tests count as failed. */
export async function runSteps(
  steps: readonly Step[],
  { folder, seed, resume }: RunOptions,
): Promise<Counts> {
  const commit = describeCommit();
  const fresh = {
    status: "unfinished",
    seed,
    commit,
    counts: NO_COUNTS,
  } as const;
  // Reset every record first. Otherwise, resuming this run would trust the
  // results of an older one.
  const plan = steps.map((step) => {
    const record = (resume && readRecord(folder, step)) || fresh;
    writeRecord(folder, step, record);
    return { step, record };
  });

  let total = NO_COUNTS;
  for (const { step, record } of plan) {
    let { counts } = record;
    if (record.status === "passed") {
      console.log(`${step.name}: already passed at ${record.commit}`);
    } else {
      counts = await runStep(step, record.seed);
      const status = counts.failed > 0 ? "failed" : "passed";
      writeRecord(folder, step, { ...record, status, commit, counts });
    }
    total = addCounts(total, counts);
  }
  return total;
}

/** Returns the latest run of the step, if there was one. */
export function readRecord(folder: string, step: Step): StepRecord | undefined {
  const path = recordPath(folder, step);
  return existsSync(path) ? JSON.parse(readFileSync(path, "utf8")) : undefined;
}

async function runStep(step: Step, seed: number): Promise<Counts> {
  console.log(`${step.name}: ${step.description} (seed ${seed})`);
  const startMs = performance.now();
  const { passed, failed, skipped } = requires(...step.requires ?? []).skip
    ? { ...NO_COUNTS, skipped: 1 }
    : await step.run(seed);
  const seconds = ((performance.now() - startMs) / 1000).toFixed(0);
  console.log(
    failed + skipped === 0
      ? `${step.name} passed in ${seconds} s\n`
      : `${step.name} FAILED in ${seconds} s. Repeat with: deno task verify ${step.name} --seed ${seed}\n`,
  );
  return { passed, failed: failed + skipped, skipped: 0 };
}

function writeRecord(folder: string, step: Step, record: StepRecord): void {
  const path = recordPath(folder, step);
  mkdirSync(folder, { recursive: true });
  writeFileSync(`${path}.new`, JSON.stringify(record));
  renameSync(`${path}.new`, path);
}

function recordPath(folder: string, { name }: Step): string {
  return join(folder, `${name.replace(":", "_")}.json`);
}

function describeCommit(): string {
  const { stdout } = spawnSync("git", ["describe", "--always", "--dirty"]);
  return stdout?.toString().trim() || "an unknown commit";
}
