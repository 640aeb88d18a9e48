/**
 * The cases of `verify moves`. The seed chooses their machines and hosts, and how
 * long each fault lasts.
 *
 * @module
 */
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";
import { type Step, STEPS } from "./breakpoints.ts";
import { type MachineName, MACHINES } from "./machines.ts";
import type { Move } from "./mover.ts";

export interface Fault {
  readonly action: "kill" | "cut";
  /** `follower` is another host of the receiver's cluster. */
  readonly victim: "mover" | "source" | "receiver" | "follower";
  readonly step: Step;
}

export interface Case {
  /** The title, and what `--only` matches. */
  readonly words: readonly string[];
  readonly kind: Move["kind"];
  readonly machine: MachineName;
  readonly blocks: number;
  readonly seed: number;
  readonly fault?: Fault;
}

const RESTORING = STEPS.slice(
  STEPS.indexOf("streaming"),
  STEPS.indexOf("undeleted"),
);

const FAULTS: readonly [Case["kind"], Fault["victim"], readonly Step[]][] = [
  ["move", "mover", STEPS],
  ["move", "source", STEPS],
  ["move", "receiver", STEPS],
  ["replace", "mover", RESTORING],
  ["replace", "receiver", [...RESTORING, "erasing"]],
  ["replace", "follower", ["loaded", "replicating", "switching"]],
  ["undo", "source", ["fenced", ...RESTORING, "erasing"]],
];

const SIZES = [
  ["tiny", "defined", 0],
  ["tiny", "kv", 0],
  ["10MB", "defined", 100],
  ["500MB", "defined", 5_000],
  ["500MB", "disk", 5_000],
] as const;

export function listCases(seed: number): Case[] {
  const draw = drawFrom(seed);
  const machines = Object.keys(MACHINES) as MachineName[];
  const faulty = FAULTS.flatMap(([kind, victim, steps]) =>
    steps.flatMap((step) =>
      (["kill", "cut"] as const).map((action) => {
        const machine = present(machines[draw(machines.length)]);
        const words = [kind, action, victim, step, machine];
        return {
          words,
          kind,
          machine,
          blocks: 6,
          fault: { action, step, victim },
        };
      })
    )
  );
  const measured = SIZES.map(([size, machine, blocks]) =>
    ({
      words: ["measure", size, machine],
      kind: "move",
      machine,
      blocks,
    }) as const
  );
  return [...faulty, ...measured].map((one) => ({
    ...one,
    seed: draw(2 ** 31),
  }));
}
