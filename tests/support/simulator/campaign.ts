/**
 * Runs many seeds in worker processes. The summary does not depend on how the
 * seeds are distributed.
 *
 * @module
 */
import { spawn } from "node:child_process";
import process from "node:process";
import { createInterface } from "node:readline";
import type { SimResult } from "../../../src/simulator/mod.ts";
import type { SimFailure } from "../../../src/simulator/simulate.ts";
import {
  CAMPAIGN_SCENARIOS,
  type ScenarioName,
  simulateNamed,
} from "./scenarios.ts";
import type { SimArguments } from "./arguments.ts";
import { REAL_PARTS } from "./real_links.ts";
import {
  addMarks,
  ALL_MARKS,
  type Coverage,
  MOVES_MARKS,
  noMarks,
} from "./marks.ts";

/** The result of one seed, as a worker reports it. */
export type SeedReport =
  & Omit<SimResult, "elapsedMs" | "failure" | "options" | "problems">
  & {
    /** The scenario that has failed, if it was not the main run. */
    readonly scenario?: ScenarioName | undefined;
    readonly failure:
      | Pick<SimFailure, "check" | "kind" | "message">
      | undefined;
  };

/**
 * A campaign with at least this number of seeds must reach every coverage mark.
 */
const MARKED_CAMPAIGN_SEEDS = 2_000;

/** Returns the part of a result that a campaign needs. */
export function reportOf(
  { elapsedMs: _, options: __, problems: ___, failure, ...report }: SimResult,
): SeedReport {
  if (failure === undefined) return { ...report, failure };
  const { check, kind, message } = failure;
  return { ...report, failure: { check, kind, message } };
}

/** Every seed that is a multiple of this number also runs the scenarios. */
export const SCENARIO_SEEDS = 10;

/**
 * Runs the scenarios that belong to a seed of a campaign, and adds their results
 * to that of its main run.
 */
export async function withScenarios(main: SeedReport): Promise<SeedReport> {
  const { seed } = main;
  let report = main;
  for (
    const scenario of seed % SCENARIO_SEEDS === 0 ? CAMPAIGN_SCENARIOS : []
  ) {
    if (report.failure !== undefined) break;
    const { failure, marks, steps } = reportOf(
      await simulateNamed(scenario, { seed, parts: REAL_PARTS }),
    );
    report = {
      ...report,
      ...failure && { failure, scenario },
      marks: addMarks(report.marks, marks),
      steps: report.steps + steps,
    };
  }
  return report;
}

/**
 * Returns one worker's seeds. Those with scenarios take much longer, so they are
 * assigned first; otherwise, one of two workers would get all of them.
 */
export function selectShare(
  seeds: readonly number[],
  { number, of }: NonNullable<SimArguments["share"]>,
): number[] {
  const slow = seeds.filter((seed) => seed % SCENARIO_SEEDS === 0);
  const fast = seeds.filter((seed) => seed % SCENARIO_SEEDS !== 0);
  return [...slow, ...fast].filter((_, index) => index % of === number - 1);
}

/**
 * Runs seeds in worker processes. Calls `onReport` for each result as it
 * arrives.
 */
export async function runInWorkers(
  words: readonly string[],
  workers: number,
  onReport: (report: SeedReport) => void,
): Promise<void> {
  const shares = Array.from({ length: workers }, (_, i) => i + 1);
  await Promise.all(
    shares.map((number) =>
      runWorker([...words, "--share", `${number}/${workers}`], onReport)
    ),
  );
}

async function runWorker(
  words: readonly string[],
  onReport: (report: SeedReport) => void,
): Promise<void> {
  const script = process.argv[1];
  if (script === undefined) {
    throw new Error("Cannot start workers: the path of the script is unknown");
  }
  const isDeno = "deno" in process.versions;
  const command = isDeno ? ["run", "-A", script] : [script];
  const child = spawn(process.execPath, [...command, ...words], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  const exited = new Promise<number | null>((resolve, reject) => {
    child.once("error", reject);
    child.once("close", resolve);
  });
  for await (const line of createInterface({ input: child.stdout })) {
    onReport(JSON.parse(line));
  }
  const code = await exited;
  if (code !== 0) throw new Error(`A worker exited with code ${code}`);
}

/** The results of a campaign. */
export interface CampaignSummary {
  readonly seeds: number;
  readonly failures: readonly SeedReport[];
  readonly steps: number;
  readonly committedCount: number;
  readonly okCount: number;
  readonly unknownCount: number;
  readonly marks: Coverage;
  /** The marks that a long campaign of this kind must reach. */
  readonly requiredMarks: readonly (keyof Coverage)[];
  readonly missingMarks: readonly string[];
  /**
   * True if a missing coverage mark is a failure, because the campaign is long
   * enough.
   */
  readonly needsAllMarks: boolean;
  /** Combined hash of all runs, in the order of their seeds. */
  readonly hash: string;
}

/**
 * Summarizes reports in the order of their seeds. Only the default campaign and
 * that of `moves` have coverage marks to reach.
 */
export function summarize(
  reports: readonly SeedReport[],
  { machine = "lists", scenario }: Partial<SimArguments> = {},
): CampaignSummary {
  const ordered = [...reports].sort((left, right) => left.seed - right.seed);
  let marks = noMarks();
  const sum = { steps: 0, committedCount: 0, okCount: 0, unknownCount: 0 };
  let hash = 0n;
  for (const report of ordered) {
    marks = addMarks(marks, report.marks);
    sum.steps += report.steps;
    sum.committedCount += report.committedCount;
    sum.okCount += report.okCount;
    sum.unknownCount += report.unknownCount;
    hash = BigInt.asUintN(
      64,
      hash * 6364136223846793005n + BigInt(`0x${report.hash}`) + 1n,
    );
  }
  const requiredMarks = scenario === "moves" ? MOVES_MARKS : ALL_MARKS;
  return {
    ...sum,
    seeds: ordered.length,
    failures: ordered.filter(({ failure }) => failure !== undefined),
    marks,
    requiredMarks,
    missingMarks: requiredMarks.filter((mark) => marks[mark] === 0),
    needsAllMarks: machine === "lists" && (scenario ?? "moves") === "moves" &&
      ordered.length >= MARKED_CAMPAIGN_SEEDS,
    hash: hash.toString(16).padStart(16, "0"),
  };
}
