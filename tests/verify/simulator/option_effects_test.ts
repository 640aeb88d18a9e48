/** Every option that `simulate()` accepts can change a run. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { defineMachine } from "../../../mod.ts";
import type { SimOverrides } from "../../../src/simulator/mod.ts";
import { deepMerge } from "../../../src/simulator/options/overrides.ts";
import { isRecord } from "../../../src/util/is_object.ts";
import { adding } from "../../support/simulator/adder.ts";
import { simulateChecked } from "../../support/simulator/checks/protocol.ts";

const MAX_SEEDS = 30;

/** Makes the situations frequent in which the options matter. */
const BUSY: SimOverrides = {
  members: 3,
  groups: 1,
  ticks: 200,
  core: { maxTailBytes: 0, maxAppendBytes: 0 },
  network: { slowRate: 0.01, duplicateRate: 0.1, lossRate: 0 },
  clients: { count: 4, thinkMs: 300 },
  sessions: {
    clientRate: 0.8,
    renewRate: 0.3,
    forgetRate: 0.3,
    maxResultsPerClient: 2,
  },
  faults: { kinds: ["crash", "partition", "rot"], gapMs: 1_000 },
  protocol: { kinds: ["addLearner"], gapMs: 2_000 },
};

/** Replacements for the values that {@linkcode vary} cannot derive. */
const OTHER_VALUES: Readonly<Record<string, unknown>> = {
  "groups": 2,
  "tail": "quorum",
  "core.electionTicks": 30,
  "core.heartbeatTicks": 4,
  "core.maxAppendBytes": 100,
  "core.quiesceTicks": 20,
  "clock.tickMs": 40,
  "faults.shapes": ["oneWay"],
  "sessions.maxResults": 2,
};

const newNotes = defineMachine({
  state: { text: "" },
  commands: { add: { run: (state) => (state.text += "x".repeat(200)).length } },
  queries: { size: (state) => state.text.length },
});

/** Returns the result and the times of the events. Stops at an unexpected one. */
async function run(
  seed: number,
  overrides: SimOverrides,
  expected?: readonly number[],
) {
  const events: number[] = [];
  const common = {
    seed,
    overrides,
    onEvent(line: { readonly at: number }) {
      const at = events.push(line.at) - 1;
      if (expected && expected[at] !== events[at]) throw new Error("Differs");
    },
  };
  // Some options apply only to a machine class, or only to a defined machine.
  const result = seed % 2 === 0
    ? await simulateChecked({ ...common, ...adding() })
    : await simulateChecked({
      ...common,
      machine: newNotes,
      next: (random) =>
        random.chance(0.5)
          ? { type: "command", command: { name: "add" } }
          : { type: "query", query: { name: "size" } },
    });
  return { ...result, events };
}

/** Yields the name of each option, with overrides that change only that one. */
function* vary(
  value: unknown,
  path: readonly string[] = [],
): Generator<[string, unknown]> {
  const name = path.join(".");
  if (isRecord(value)) {
    for (const [key, inner] of Object.entries(value)) {
      for (const [leaf, other] of vary(inner, [...path, key])) {
        yield [leaf, { [key]: other }];
      }
    }
  } else if (name in OTHER_VALUES) yield [name, OTHER_VALUES[name]];
  else if (Array.isArray(value)) yield [name, []];
  else if (typeof value === "boolean") yield [name, !value];
  else if (name.endsWith("Rate")) yield [name, Number(value) < 0.5 ? 1 : 0];
  else yield [name, Number(value) > 1 ? 1 : 1_000];
}

describe("simulate()", () => {
  it("ignores none of its options", async () => {
    const effective = new Set<string>();
    let ignored: string[] = [];
    for (let seed = 1; seed <= MAX_SEEDS; seed++) {
      const { events, hash, options: { seed: _, ...all } } = await run(
        seed,
        BUSY,
      );
      assertEquals((await run(seed, all, events)).hash, hash);
      ignored = [];
      for (const [name, change] of vary(all)) {
        if (effective.has(name)) continue;
        const changed = await run(seed, deepMerge(all, Object(change)), events);
        if (changed.hash === hash) ignored.push(name);
        else effective.add(name);
      }
      if (ignored.length === 0) break;
    }
    assertEquals(ignored, []);
  });
});
