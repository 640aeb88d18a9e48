/**
 * `deno task verify model`: performs model-based runs, and lists the broken
 * rules. It needs a process of its own, because it replaces the event loop.
 *
 * @module
 */
import { GOALS, runModel, shrink } from "./run.ts";
import process from "node:process";
import { parseArgs } from "node:util";

const USAGE = `deno task verify model -- OPTIONS

  --seeds A..B       Run these seeds, which must reach every action and state
  --seed N           Print the journal of one run
  --seed N --shrink  First drop the steps that its first violation does not need`;

async function replay(seed: number, shrinks = false): Promise<boolean> {
  const journal = await runModel(seed);
  const [rule] = journal.violations.keys();
  console.log((rule && shrinks ? await shrink(seed, rule) : journal).text);
  return rule === undefined;
}

async function campaign(first: number, last: number): Promise<boolean> {
  const counts = new Map([...GOALS].map((goal) => [goal, 0]));
  const broken = new Map<string, number[]>();
  for (let seed = first; seed <= last; seed++) {
    const journal = await runModel(seed);
    for (const [name, count] of journal.counts) {
      counts.set(name, (counts.get(name) ?? 0) + count);
    }
    for (const [rule, details] of journal.violations) {
      const seeds = broken.get(rule) ?? [];
      broken.set(rule, [...seeds, seed]);
      if (seeds.length === 0) console.log(`seed ${seed}: ${rule}: ${details}`);
    }
    if (seed % 4 === 0) console.log(`${last - seed} runs to go`);
  }
  console.log(`Reached: ${[...counts].map((it) => it.join(" ")).join(", ")}`);
  const missed = [...GOALS].filter((goal) => counts.get(goal) === 0);
  if (missed.length > 0) console.log(`NEVER reached: ${missed.join(", ")}`);
  for (const [rule, seeds] of [...broken].sort()) {
    const some = seeds.slice(0, 5).join(" ");
    console.log(`BROKEN in ${seeds.length} runs, such as ${some}: ${rule}`);
  }
  console.log(
    broken.size > 0
      ? "Replay one: deno task verify model -- --seed N --shrink"
      : `${last - first + 1} runs are clean`,
  );
  return broken.size + missed.length === 0;
}

// The members log the problems that a run causes on purpose.
Deno.stderr.write = (bytes) => Promise.resolve(bytes.length);

const { values } = parseArgs({
  options: {
    seed: { type: "string" },
    seeds: { type: "string" },
    shrink: { type: "boolean" },
  },
});
const range = /^(\d+)\.\.(\d+)$/.exec(values.seeds ?? "");
if (range === null && !/^\d+$/.test(values.seed ?? "")) {
  console.error(USAGE);
  process.exit(2);
}
const isClean = range
  ? await campaign(Number(range[1]), Number(range[2]))
  : await replay(Number(values.seed), values.shrink);
process.exit(isClean ? 0 : 1);
