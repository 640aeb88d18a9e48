import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Mark } from "../../../support/simulator/marks.ts";
import { runBuiltin } from "../../../support/simulator/run_builtin.ts";
import {
  type StateKind,
  toFaultKind,
} from "../../../support/simulator/workloads/wrong_states.ts";

/** Largest number of seeds that may be necessary to reach the marks. */
const MAX_SEEDS = 12;

describe("runs with injected divergence", () => {
  const cases: [name: string, kind: StateKind, marks: Mark[]][] = [
    ["outvote a single member", "wrongState", ["stateOutvoted"]],
    ["do not count a copy of a wrong leader", "wrongCopy", ["copyNotCounted"]],
    [
      "refuse to restart members that all differ, until an operator rechecks them",
      "wrongStates",
      ["statesTied", "divergedRefused", "stateRechecked"],
    ],
  ];
  for (const [name, kind, wanted] of cases) {
    it(name, async () => {
      let missing = wanted;
      for (let seed = 1; seed <= MAX_SEEDS && missing.length > 0; seed++) {
        const { failure, marks } = await runBuiltin({
          seed,
          overrides: {
            members: 3,
            groups: 1,
            ticks: 600,
            faults: { kinds: [toFaultKind(kind)], gapMs: 8_000 },
            protocol: { kinds: [], snapshots: { trailingCount: 0 } },
          },
        });
        assertEquals(failure?.message, undefined, `seed ${seed}`);
        missing = missing.filter((mark) => marks[mark] === 0);
      }
      assert(missing.length === 0, `not reached: ${missing}`);
    });
  }
});
