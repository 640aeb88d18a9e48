/**
 * Checks that the work on a caller's value is about linear in its size. It
 * compares CPU times between sizes, so the speed of the computer matters little.
 *
 * @module
 */
import process from "node:process";
import { startTargets, type Target } from "../../support/hostile/targets.ts";
import {
  placesIn,
  type Shape,
  SHAPES,
  SIZES,
} from "../../support/hostile/values.ts";

/** From one size to the next, linear work grows by 4 and quadratic work by 16. */
const MAX_RATIO = 9;
/** Shorter times are mostly noise, and harm nobody. */
const MIN_MS = 25;
/** A garbage collection can inflate any single measurement. */
const REPEATS = 4;

/** Returns the violations of the targets whose name contains `only`. */
export async function checkGrowth(only = ""): Promise<string[]> {
  await using stack = new AsyncDisposableStack();
  const violations: string[] = [];
  let count = 0;
  for (const target of await startTargets(stack)) {
    if (!target.name.includes(only)) continue;
    // If even the sample is refused, its variations would test nothing.
    await target.run(target.sample);
    let slowestMs = 0;
    for (const [name, shape] of variationsOf(target)) {
      const [smallMs, largeMs] = await climb(target, shape);
      count++;
      slowestMs = Math.max(slowestMs, largeMs);
      if (!isSteep(smallMs, largeMs)) continue;
      const growth = `${smallMs.toFixed(1)} to ${largeMs.toFixed(1)} ms`;
      violations.push(`${target.name}, ${name}: grew from ${growth}`);
    }
    console.log(`${target.name}: at most ${Math.ceil(slowestMs)} ms`);
  }
  console.log(`${count} series of ${SIZES.length} sizes`);
  return count > 0 ? violations : [`no target matches "${only}"`];
}

function* variationsOf(target: Target): Generator<[string, Shape]> {
  yield* Object.entries(target.crafted ?? {});
  for (const [path, fill] of placesIn(target.sample)) {
    for (const [name, shape] of Object.entries(target.shapes ?? SHAPES)) {
      yield [`${name} at ${path}`, (size) => fill(shape(size))];
    }
  }
}

/**
 * Returns the times of the first steep step, or else of the last one. Each step
 * counts, because a limit may refuse the largest size quickly.
 */
async function climb(target: Target, shape: Shape): Promise<[number, number]> {
  let [smallMs, largeMs] = [Infinity, Infinity];
  for (const size of SIZES) {
    [smallMs, largeMs] = [largeMs, await measure(target, shape(size))];
    // An inflated smaller time would hide a steep step.
    if (largeMs > MIN_MS) {
      smallMs = Math.min(smallMs, await measure(target, shape(size / 4)));
    }
    for (let repeat = 0; isSteep(smallMs, largeMs); repeat++) {
      if (repeat === REPEATS) return [smallMs, largeMs];
      largeMs = Math.min(largeMs, await measure(target, shape(size)));
    }
  }
  return [smallMs, largeMs];
}

function isSteep(smallMs: number, largeMs: number): boolean {
  return largeMs > Math.max(MIN_MS, MAX_RATIO * smallMs);
}

async function measure(target: Target, value: unknown): Promise<number> {
  const start = process.cpuUsage();
  try {
    await target.run(value);
  } catch {
    // Most values are refused. What counts is how long that takes.
  }
  const { system, user } = process.cpuUsage(start);
  return (system + user) / 1_000;
}
