/**
 * `deno task verify`: runs the checks that take too long for CI.
 *
 * @module
 */
import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import process from "node:process";
import { Command, Option } from "commander";
import { denoRun, finish, refuse } from "./jobs.ts";
import { readRecord, runSteps } from "./progress.ts";
import { type Step, STEPS } from "./steps.ts";

const RECORDS = "dist/verify";

function selectSteps(names: readonly string[]): readonly Step[] {
  if (names.length === 0) return STEPS;
  const steps = names.flatMap((name) => {
    const group = STEPS.filter((step) =>
      `${step.name}:`.startsWith(`${name}:`)
    );
    if (group.length > 0) return group;
    return refuse(
      `Cannot find the step "${name}": see deno task verify --list`,
    );
  });
  return [...new Set(steps)];
}

function listSteps(steps: readonly Step[]): void {
  for (const step of steps) {
    const record = readRecord(RECORDS, step);
    const needs = step.requires ? `; needs ${step.requires.join(", ")}` : "";
    const status = record ? ` [${record.status} at ${record.commit}]` : "";
    console.log(`${step.name.padEnd(15)} ${step.description}${needs}${status}`);
  }
}

function runProgram(steps: readonly Step[], args: readonly string[]): void {
  const [program, ...others] = new Set(steps.map(({ program }) => program));
  if (program === undefined || others.length > 0) {
    refuse(
      "Arguments after -- need exactly one step, which must run a program",
    );
  }
  const [deno = "", ...command] = denoRun(program, ...args);
  const child = spawn(deno, command, { stdio: "inherit" });
  child.on("exit", (code) => process.exit(code ?? 1));
  process.on("exit", () => child.kill());
}

function parseSeed(text: string): number {
  if (/^\d{1,9}$/.test(text)) return Number(text);
  return refuse(`Cannot parse --seed "${text}": expected up to nine digits`);
}

const separator = process.argv.indexOf("--");
const command = new Command("deno task verify")
  .usage("[options] [STEP...] [-- ARGS...]")
  .description(
    "Runs the checks that take too long for CI. With ARGS, runs a step's program once with these arguments instead.",
  )
  .argument("[STEP...]", "steps, or groups such as chaos (default: all)")
  .option("--list", "describe the steps and their latest results")
  .option("--seed <N>", "start from this seed (default: random)", parseSeed)
  .addOption(
    new Option("--resume", "skip the steps that passed, and reuse the seeds")
      .conflicts("seed"),
  )
  .parse(separator < 0 ? process.argv : process.argv.slice(0, separator));
const { list, resume = false, seed = randomInt(10_000, 1e9) } = command.opts();
const steps = selectSteps(command.args);

if (list) listSteps(steps);
else if (separator >= 0) runProgram(steps, process.argv.slice(separator + 1));
else finish(await runSteps(steps, { folder: RECORDS, seed, resume }));
