/**
 * Runs inside a copy of the project, and simulates seeds until one fails. Its
 * argument is a {@linkcode SimulatorCheck} as JSON. It prints each seed before
 * the run, so that the caller knows the seed of a crash or a hang.
 *
 * @module
 */
import { writeSync } from "node:fs";
import process from "node:process";
import { RawNode } from "../../../src/core/raw_node.ts";
import { VirtualTime } from "../../../src/simulator/base/virtual_time.ts";
import { drawOptions } from "../../../src/simulator/options/draw_options.ts";
import { REAL_PARTS } from "../../support/simulator/real_links.ts";
import { simulateNamed } from "../../support/simulator/scenarios.ts";
import type { SimulatorCheck } from "../../support/mutants/plan.ts";
import { runBuiltin } from "../../support/simulator/run_builtin.ts";

const { from, through, stride, runs, checkers }: SimulatorCheck = JSON.parse(
  process.argv[2] ?? "",
);

if (checkers !== undefined) RawNode.prototype.check = () => {};

// The caller takes silence for a hang, but a long run on busy cores is none.
const { later } = VirtualTime.prototype;
let second = 0;
VirtualTime.prototype.later = function (...args) {
  const current = Math.floor(this.now / 1_000);
  if (current !== second) writeSync(1, "\n");
  second = current;
  later.apply(this, args);
};

for (let seed = from; seed <= through; seed++) {
  if (seed % stride !== 0) continue;
  if (runs === "real" && !drawOptions(seed).host.realParts) continue;
  console.log(`seed ${seed}`);
  const options = { seed, overrides: checkers?.overrides, parts: REAL_PARTS };
  const { failure } = runs === "main" || runs === "real"
    ? await runBuiltin(options)
    : await simulateNamed(runs, options);
  if (failure === undefined) continue;
  if (checkers !== undefined && failure.kind !== checkers.kind) continue;
  console.log(`FAILED ${failure.check ?? failure.kind}: ${failure.message}`);
  console.log(failure.cause);
  process.exit(1);
}
