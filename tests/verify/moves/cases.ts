/**
 * The cases of `verify moves`. The seed chooses their machines and hosts, and how
 * long each fault lasts.
 *
 * @module
 */
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";
import { CANCELING, MOVING, RESTORING, type Step } from "./breakpoints.ts";
import { type MachineName, MACHINES } from "./machines.ts";

/** `replace` restores an ordinary backup over the live group. */
export type Kind = "move" | "cancel" | "replace";

export interface Fault {
  readonly action: "kill" | "cut";
  /**
   * `follower` is another host of the receiver's cluster, and `first` is the host
   * that reaches the step first.
   */
  readonly victim: "mover" | "source" | "receiver" | "follower" | "first";
  readonly step: Step;
}

export interface Case {
  /** The title, and what `--only` matches. */
  readonly words: readonly string[];
  readonly kind: Kind;
  readonly machine: MachineName;
  readonly blocks: number;
  readonly seed: number;
  readonly fault?: Fault;
  /** A second command, which starts while the move is held at a step. */
  readonly rival?: { readonly kind: Kind; readonly step: Step };
  /** The scheme of an nginx in front of each cluster. */
  readonly nginx?: "http" | "https";
  readonly isMeasured?: boolean;
}

const FAULTS: readonly [Kind, Fault["victim"], readonly Step[]][] = [
  ["move", "mover", MOVING],
  ["move", "source", MOVING],
  ["move", "receiver", MOVING],
  ["move", "follower", ["loaded", "replicating", "switching"]],
  ["cancel", "mover", ["undecided", "refused", "canceled"]],
  ["cancel", "first", CANCELING],
  ["replace", "mover", ["streaming", "accepted"]],
  ["replace", "receiver", ["streaming", ...RESTORING, "erasing"]],
  ["replace", "follower", ["loaded", "replicating", "switching"]],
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
  const small = (kind: Kind, words: string[], more: Partial<Case>) => {
    const machine = present(machines[draw(machines.length)]);
    // An upload needs 2 MB to have several parts.
    return {
      words: [kind, ...words, machine],
      kind,
      machine,
      blocks: 20,
      ...more,
    };
  };
  const faulty = FAULTS.flatMap(([kind, victim, steps]) =>
    steps.flatMap((step) =>
      (["kill", "cut"] as const).map((action) =>
        small(kind, [action, victim, step], { fault: { action, step, victim } })
      )
    )
  );
  const others = (["move", "cancel"] as const).flatMap((kind) => [
    // Until there is a plan, a cancellation succeeds without doing anything.
    ...MOVING.slice(kind === "cancel" ? 1 : 0).map((step) =>
      small("move", ["race", `rival-${kind}`, step], { rival: { kind, step } })
    ),
    ...(["http", "https"] as const).map((nginx) =>
      small(kind, ["nginx", nginx], { blocks: 60, nginx })
    ),
  ]);
  const measured = SIZES.map(([size, machine, blocks]) =>
    ({
      words: ["measure", size, machine],
      kind: "move",
      machine,
      blocks,
      isMeasured: true,
    }) as const
  );
  return [...faulty, ...others, ...measured].map((one) => ({
    ...one,
    seed: draw(2 ** 31),
  }));
}
