/**
 * Runs one scenario with real cores.
 *
 * @module
 */
import { Comparer, type Level } from "./compare.ts";
import { describeDifference } from "./difference.ts";
import type { Scenario, Suite } from "./kit_types.ts";
import { observeNode, observeProgress } from "./observe.ts";
import { perform } from "./operations.ts";
import { StorageWork } from "./storage_work.ts";
import { World } from "./world.ts";

/**
 * Runs a scenario.
 *
 * @returns The first difference from the expected results; `undefined` if the
 * scenario passes.
 */
export function playScenario(
  scenario: Scenario,
  suite: Suite,
  level: Level,
): string | undefined {
  const world = new World();
  const work = new StorageWork(world);
  const isComplete = scenario.complete ?? false;
  const comparer = new Comparer({ level, suite, isComplete });
  for (const [i, step] of scenario.steps.entries()) {
    const where = `step ${i + 1} (${step.op})`;
    world.beginStep();
    try {
      perform(world, work, step);
      checkCores(world);
    } catch (error) {
      return `${where}, ${describeThrown(error)}`;
    }
    const difference = comparer.compare(step.expect ?? {}, {
      trace: world.trace,
      ids: world.ids,
      node: (id) => observeNode(world, work, id),
      progress: (id) => observeProgress(world, id),
    });
    if (difference !== undefined) {
      return `${where}, ${describeDifference(difference)}`;
    }
  }
  return undefined;
}

/**
 * Checks all invariants of all cores after a step. Skips nodes whose last entry
 * has a higher term than the node itself. The kit creates such nodes by
 * starting them from a snapshot without a hard state; real members never have
 * this state.
 */
function checkCores(world: World): void {
  for (const { node } of world.members.values()) {
    if (node.status().lastTerm <= node.term) node.check();
  }
}

function describeThrown(error: unknown): string {
  const text = error instanceof Error
    ? `${error.name}: ${error.message}`
    : String(error);
  return `operation: expected no exception, found ${JSON.stringify(text)}`;
}
