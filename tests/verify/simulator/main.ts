/**
 * `deno task sim`: runs seeds of the simulator and prints how to reproduce
 * failures.
 *
 * @module
 */
import { closeSync, openSync, readFileSync, writeSync } from "node:fs";
import process from "node:process";
import { messageOf } from "../../../src/contracts/errors.ts";
import {
  shrink,
  type SimFailure,
  type SimResult,
} from "../../../src/simulator/mod.ts";
import {
  parseArguments,
  type SimArguments,
  USAGE,
} from "../../support/simulator/arguments.ts";
import {
  type CampaignSummary,
  reportOf,
  runInWorkers,
  type SeedReport,
  selectShare,
  summarize,
  withScenarios,
} from "../../support/simulator/campaign.ts";
import { simulateKv } from "../../support/simulator/kv/run.ts";
import { REAL_PARTS } from "../../support/simulator/real_links.ts";
import {
  addMarks,
  ALL_MARKS,
  MOVES_MARKS,
} from "../../support/simulator/marks.ts";
import { recordTrace, replayTrace } from "../../support/simulator/trace.ts";
import {
  resolveOptions,
  runBuiltin,
} from "../../support/simulator/run_builtin.ts";
import { simulateNamed } from "../../support/simulator/scenarios.ts";

const EXIT = {
  ok: 0,
  safety: 1,
  liveness: 2,
  crash: 3,
  marks: 4,
  difference: 5,
  usage: 64,
} as const satisfies Readonly<
  Record<SimFailure["kind"] | "ok" | "marks" | "difference" | "usage", number>
>;

/** Maximum number of failures that a campaign prints in full. */
const MAX_PRINTED_FAILURES = 20;

process.exitCode = await main(process.argv.slice(2));

async function main(words: readonly string[]): Promise<number> {
  let args: SimArguments;
  try {
    args = parseArguments(words);
  } catch (error) {
    console.error(error instanceof Error ? error.message : error);
    console.error(`\n${USAGE}`);
    return EXIT.usage;
  }
  switch (args.seeds.type) {
    case "help":
      console.log(USAGE);
      return EXIT.ok;
    case "one":
      return await runOne(args.seeds.seed, args);
    case "trace":
      return await replay(args.seeds.path, args);
    case "range":
      return await runMany(args.seeds, words, args);
  }
}

async function runOne(seed: number, args: SimArguments): Promise<number> {
  const drawn = resolveOptions({ seed, overrides: args.overrides });
  console.log(`options ${JSON.stringify(drawn, null, 1)}`);
  const exit = printResult(await runOrRecord(seed, args), args);
  if (args.shrink) await printShrunk(seed, args);
  return exit;
}

async function runSeed(
  seed: number,
  { machine, overrides, scenario }: SimArguments,
): Promise<SimResult> {
  const options = { seed, overrides, parts: REAL_PARTS };
  if (scenario !== undefined) return await simulateNamed(scenario, options);
  return machine === "kv"
    ? (await simulateKv(options)).result
    : await runBuiltin(options);
}

async function runOrRecord(
  seed: number,
  args: SimArguments,
): Promise<SimResult> {
  const { trace } = args;
  if (trace === undefined) return await runSeed(seed, args);
  const { overrides } = args;
  const file = openSync(trace, "w");
  try {
    return await recordTrace(
      { seed, overrides, parts: REAL_PARTS },
      (line) => writeSync(file, `${line}\n`),
    );
  } finally {
    closeSync(file);
  }
}

/** Replays a recorded trace and prints the first difference. */
async function replay(path: string, args: SimArguments): Promise<number> {
  let text: string;
  try {
    text = readFileSync(path, "utf8");
  } catch (error) {
    console.error(`Cannot read "${path}": ${messageOf(error)}`);
    return EXIT.usage;
  }
  const lines = text.trimEnd().split("\n");
  const { result, difference } = await replayTrace(lines, {
    parts: REAL_PARTS,
  });
  const exit = printResult(result, args);
  if (difference === undefined) {
    console.log(`replayed ${lines.length} lines: equal`);
    return exit;
  }
  const { line, recorded, replayed } = difference;
  console.log(`replayed line ${line} of ${lines.length}: different`);
  console.log(`  recorded ${recorded ?? "nothing"}`);
  console.log(`  replayed ${replayed ?? "nothing"}`);
  return EXIT.difference;
}

function printResult(result: SimResult, args: SimArguments): number {
  const { seed, failure } = result;
  const marks = addMarks(result.marks);
  const reached = [...ALL_MARKS, ...MOVES_MARKS].filter((mark) =>
    marks[mark] > 0
  );
  console.log(`reached ${reached.join(", ")}`);
  console.log(
    `seed ${seed}: ${result.steps} events in ${result.elapsedMs} virtual ms, ${result.committedCount} entries committed, ${result.okCount} operations ok, ${result.unknownCount} with an unknown outcome`,
  );
  console.log(`hash ${result.hash}`);
  if (failure === undefined) {
    console.log("verdict ok");
    return EXIT.ok;
  }
  const { kind, check, message, atMs, step, cause } = failure;
  console.log(`verdict ${kind} ${check ?? ""} at ${atMs} ms, event ${step}`);
  console.log(kind === "crash" ? cause : message);
  console.log(`repeat with: ${commandFor(seed, args)}`);
  return EXIT[kind];
}

/** Searches for a smaller run that fails in the same way. */
async function printShrunk(seed: number, args: SimArguments): Promise<void> {
  const found = await shrink({
    run: (overrides) => runSeed(seed, { ...args, overrides }),
    overrides: args.overrides,
    onProgress: ({ options, steps }, runs) =>
      console.log(
        `  run ${runs}: still fails with ${options.ticks} ticks, ${options.members} members, ${options.groups} groups, ${steps} events`,
      ),
  });
  if (found === undefined) return;
  const { overrides, result, runs } = found;
  console.log(
    `shrunk in ${runs} runs to ${result.steps} events: ${result.failure?.message}`,
  );
  console.log(`repeat with: ${commandFor(seed, { ...args, overrides })}`);
}

function commandFor(
  seed: number,
  { machine, overrides, scenario }: SimArguments,
): string {
  const words = [`deno task sim --seed ${seed}`];
  const { ticks, ...options } = overrides;
  if (ticks !== undefined) words.push("--ticks", `${ticks}`);
  if (Object.keys(options).length > 0) {
    words.push(`--options '${JSON.stringify(options)}'`);
  }
  if (machine !== "lists") words.push("--machine", machine);
  if (scenario !== undefined) words.push("--scenario", scenario);
  return words.join(" ");
}

async function runMany(
  { from, through }: { readonly from: number; readonly through: number },
  words: readonly string[],
  args: SimArguments,
): Promise<number> {
  const seeds = Array.from({ length: through - from + 1 }, (_, i) => from + i);
  if (args.share !== undefined) {
    for (const seed of selectShare(seeds, args.share)) {
      const report = reportOf(await runSeed(seed, args));
      const isAlone = args.scenario !== undefined || args.machine !== "lists";
      console.log(
        JSON.stringify(isAlone ? report : await withScenarios(report)),
      );
    }
    return EXIT.ok;
  }
  const reports: SeedReport[] = [];
  let failed = 0;
  await runInWorkers(words, Math.min(args.workers, seeds.length), (report) => {
    if (reports.push(report) % 250 === 0) {
      console.log(`${reports.length} of ${seeds.length} seeds have run`);
    }
    if (report.failure === undefined) return;
    if (++failed <= MAX_PRINTED_FAILURES) printFailure(report, args);
  });
  const summary = summarize(reports, args);
  const [worst] = summary.failures;
  if (args.shrink && worst !== undefined) {
    await printShrunk(worst.seed, argumentsOf(worst, args));
  }
  return printSummary(summary);
}

/** Returns the arguments that repeat the failed run of a seed. */
function argumentsOf(
  { scenario }: SeedReport,
  args: SimArguments,
): SimArguments {
  return scenario === undefined ? args : { ...args, scenario, overrides: {} };
}

function printFailure(report: SeedReport, given: SimArguments): void {
  const args = argumentsOf(report, given);
  const { seed, failure } = report;
  if (failure === undefined) return;
  console.log(`seed ${seed}: ${failure.kind} ${failure.check ?? ""}`);
  console.log(`  ${failure.message}`);
  const options = resolveOptions({ seed, overrides: args.overrides });
  console.log(`  options ${JSON.stringify(options)}`);
  console.log(`  repeat with: ${commandFor(seed, args)}`);
}

function printSummary(summary: CampaignSummary): number {
  const { marks, missingMarks, needsAllMarks, failures, requiredMarks } =
    summary;
  console.log(
    requiredMarks.map((mark) => `${mark}=${marks[mark]}`).join(" "),
  );
  if (missingMarks.length > 0) {
    console.log(`never reached: ${missingMarks.join(", ")}`);
  }
  console.log(
    `${summary.seeds} seeds: ${failures.length} failed, ${summary.steps} events, ${summary.committedCount} commits, ${summary.okCount} ok, ${summary.unknownCount} unknown, ${
      requiredMarks.length - missingMarks.length
    } of ${requiredMarks.length} marks, hash ${summary.hash}`,
  );
  const first = failures[0]?.failure;
  if (first !== undefined) return EXIT[first.kind];
  return needsAllMarks && missingMarks.length > 0 ? EXIT.marks : EXIT.ok;
}
