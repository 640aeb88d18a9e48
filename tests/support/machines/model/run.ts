/** Draws the steps of a model-based run from a seed, runs them, and shrinks them. */
import { runLoop } from "./event_loop.ts";
import * as fc from "fast-check";
import { present } from "../../present.ts";
import { FAULTS } from "./deployment.ts";
import { BEHAVIORS } from "./jobs.ts";
import { Journal, STATES } from "./journal.ts";
import { Office } from "./office.ts";
import { OFFICE_ACTIONS } from "./office_actions.ts";
import { FEATURES } from "./office_machine.ts";
import { Queue, QUEUE_ACTIONS } from "./queue.ts";
import { type Action, COMMON_ACTIONS, type Service } from "./service.ts";
import { SHAPE_ACTIONS, Shapes } from "./shapes.ts";
import { WEBHOOK_ACTIONS, Webhooks } from "./webhooks.ts";

const STEPS = 200;

interface Step {
  readonly name: string;
  readonly input: unknown;
  readonly route: number;
}

function defineKind<Target extends Service>(
  Class: new (journal: Journal) => Target,
  own: Record<string, Action<Target>>,
) {
  const actions: Record<string, Action<Service>> = {
    ...COMMON_ACTIONS,
    ...own,
  };
  const step: fc.Arbitrary<Step> = fc.oneof(
    ...Object.entries(actions).map(([name, { input, weight }]) => ({
      weight,
      arbitrary: fc.record({
        name: fc.constant(name),
        input,
        route: fc.nat(3),
      }),
    })),
  );
  return { Class, actions, step };
}

const OFFICE = defineKind(Office, OFFICE_ACTIONS);
const KINDS = [
  defineKind(Queue, QUEUE_ACTIONS),
  defineKind(Webhooks, WEBHOOK_ACTIONS),
  ...Array<typeof OFFICE>(4).fill(OFFICE),
  defineKind(Shapes, SHAPE_ACTIONS),
];

/** What a campaign must count at least once. */
export const GOALS: ReadonlySet<string> = new Set([
  ...KINDS.flatMap(({ Class, actions }) =>
    Object.keys(actions).map((name) => `${Class.name}.${name}`)
  ),
  ...FAULTS.flatMap((it) => [`${it} of a leader`, `${it} of a follower`]),
  ...FEATURES.flatMap((it) => [`${it} added`, `${it} removed`]),
  ...BEHAVIORS.map((it) => `task that ${it}`),
  ...STATES,
]);

function kindOf(seed: number) {
  return present(KINDS[seed % KINDS.length]);
}

function drawSteps(seed: number): Promise<Step[]> {
  return fc.sample(fc.noBias(kindOf(seed).step), { seed, numRuns: STEPS });
}

/** A run continues after a broken rule. Only an exception ends it early. */
export async function runModel(
  seed: number,
  chosen?: readonly Step[],
): Promise<Journal> {
  const steps = chosen ?? await drawSteps(seed);
  const { Class, actions } = kindOf(seed);
  const journal = new Journal();
  await runLoop(seed, async () => {
    const service: Service = new Class(journal);
    await service.start();
    for (const { input, name, route } of steps) {
      journal.note(`${name}${route === 0 ? " (remote)" : ""}`, input);
      journal.count(`${Class.name}.${name}`);
      service.site.route = route;
      await present(actions[name]).run(service, input);
    }
    journal.note("the faults end");
    await service.finish();
    await service.site.cluster.stop();
  }).catch((thrown) => {
    const kind = String(thrown).replace(/\d+/g, "N").slice(0, 70);
    journal.check(`nothing throws (${kind})`, false, Object(thrown).stack);
  });
  return journal;
}

/**
 * Drops the steps that are not needed to break `rule`. Halving needs far fewer
 * runs than fast-check's shrinker, which also tries to simplify each step.
 */
export async function shrink(seed: number, rule: string): Promise<Journal> {
  let steps = await drawSteps(seed);
  for (let size = STEPS >> 1; size > 0; size >>= 1) {
    for (let end = steps.length; end > 0; end -= size) {
      const fewer = steps.filter((_, at) => at < end - size || at >= end);
      if ((await runModel(seed, fewer)).violations.has(rule)) steps = fewer;
    }
  }
  return await runModel(seed, steps);
}
