/**
 * Runs inside a copy of the project. Simulates seeds until one fails, and
 * prints the result as lines of JSON.
 *
 * Usage: `deno run hunt.ts FROM THROUGH` or `deno run hunt.ts SEED,SEED…`. The
 * additional last argument `real` skips all seeds that do not use the real
 * connections and the real log, and the name of a scenario runs only this one.
 *
 * @module
 */
import process from "node:process";
import { addMarks, noMarks } from "../../../src/testing/sim/base/marks.ts";
import { drawOptions } from "../../../src/testing/sim/options/draw_options.ts";
import { SCENARIO_NAMES, simulateNamed } from "../simulator/scenarios.ts";
import { MARKS, simulate } from "../../../src/testing/mod.ts";
import {
  MARKED_CAMPAIGN_SEEDS,
  reportOf,
  withScenarios,
} from "../simulator/campaign.ts";
import { REAL_PARTS } from "../simulator/real_links.ts";

/** One line of the output. */
export type HuntLine =
  | {
    /** The sources could be loaded. */
    readonly type: "ready";
  }
  | {
    /** The simulation of a seed starts. */
    readonly type: "seed";
    readonly seed: number;
  }
  | {
    /** A check failed. */
    readonly type: "caught";
    readonly seed: number;
    /**
     * The failed check. `crash` for an exception, `marks` for missing coverage
     * marks.
     */
    readonly by: string;
    readonly message: string;
    /** True if the mutant does not compile, so its failure proves nothing. */
    readonly isBroken: boolean;
  }
  | {
    /** No seed failed. */
    readonly type: "clean";
  };

tell({ type: "ready" });
await hunt(process.argv.slice(2));

async function hunt(words: readonly string[]): Promise<void> {
  let reached = noMarks();
  let count = 0;
  const isReal = words.at(-1) === "real";
  const scenario = SCENARIO_NAMES.find((name) => name === words.at(-1));
  for (const seed of seedsOf(isReal || scenario ? words.slice(0, -1) : words)) {
    if (isReal && !drawOptions(seed).host.realParts) continue;
    tell({ type: "seed", seed });
    const options = { seed, parts: REAL_PARTS };
    const result = scenario === undefined
      ? await simulate(options)
      : await simulateNamed(scenario, options);
    const { failure } = result;
    if (failure !== undefined) {
      const { check, kind, message, cause } = failure;
      const isBroken = isNoProgram(cause);
      tell({ type: "caught", seed, by: check ?? kind, message, isBroken });
      return;
    }
    if (scenario !== undefined) continue;
    const { marks } = await withScenarios(reportOf(result));
    reached = addMarks(reached, marks);
    if (++count !== MARKED_CAMPAIGN_SEEDS) continue;
    const missed = MARKS.filter((mark) => reached[mark] === 0);
    if (missed.length === 0) continue;
    const message = `never reached: ${missed.join(" ")}`;
    tell({ type: "caught", seed, by: "marks", message, isBroken: false });
    return;
  }
  tell({ type: "clean" });
}

/**
 * Returns true if the cause of an error is an unknown name or invalid syntax.
 */
function isNoProgram(error: unknown): boolean {
  if (error instanceof ReferenceError || error instanceof SyntaxError) {
    return true;
  }
  return error instanceof Error && isNoProgram(error.cause);
}

function seedsOf([first = "", last]: readonly string[]): number[] {
  if (first === "") return [];
  if (last === undefined) return first.split(",").map(Number);
  const count = Number(last) - Number(first) + 1;
  return Array.from({ length: count }, (_, i) => Number(first) + i);
}

function tell(line: HuntLine): void {
  console.log(JSON.stringify(line));
}
