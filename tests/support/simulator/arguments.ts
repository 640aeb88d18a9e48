/**
 * The command line of the simulator.
 *
 * @module
 */
import { parseArgs } from "node:util";
import { messageOf } from "../../../src/contracts/errors.ts";
import { SCENARIO_NAMES, type ScenarioName } from "./scenarios.ts";
import { type BuiltinOverrides, resolveOptions } from "./run_builtin.ts";

/** Printed for `--help` and for invalid arguments. */
export const USAGE: string =
  `deno task sim --seed N | --seeds A..B | --replay FILE

  --seed N       run one seed and print the options it drew
  --seeds A..B   run a range of seeds and print a summary
  --replay FILE  replay a recorded trace and compare all events
  --ticks N      length of the phase with faults (default: the seed's)
  --options JSON override options of the seed; --seed prints all of them
  --workers N    worker processes for several seeds (default 2)
  --machine kv   run the key-value store and check its locks, leases, watches
                 and transactions (default: a machine that keeps lists)
  --scenario S   run only a scenario: ${
    SCENARIO_NAMES.join(", ")
  } (default: every
                 tenth seed runs all but sqlite after its main run)
  --shrink       search for a smaller run with the first failure
  --trace FILE   with --seed: record the run as lines of JSON

Exit codes: 0 success, 1 safety violation, 2 liveness violation, 3 crash,
4 coverage marks missing after 2000 seeds or more, 5 the replay differs from
the trace, 64 invalid arguments.`;

/** The parsed command line. */
export interface SimArguments {
  readonly seeds: SeedChoice;
  /** Fixed values for some options. The seed determines the others. */
  readonly overrides: BuiltinOverrides;
  readonly workers: number;
  /** The state machine. */
  readonly machine: "kv" | "lists";
  /** The only scenario to run. */
  readonly scenario: ScenarioName | undefined;
  readonly trace: string | undefined;
  /** Whether to search for a smaller failing run. */
  readonly shrink: boolean;
  /** The part of the seeds that a worker process runs. Set by the campaign. */
  readonly share: { readonly of: number; readonly number: number } | undefined;
}

/** The seeds to run, or another task. */
export type SeedChoice =
  | { readonly type: "one"; readonly seed: number }
  | { readonly type: "range"; readonly from: number; readonly through: number }
  | { readonly type: "trace"; readonly path: string }
  | { readonly type: "help" };

const OPTIONS = {
  seed: { type: "string" },
  seeds: { type: "string" },
  replay: { type: "string" },
  ticks: { type: "string" },
  options: { type: "string" },
  workers: { type: "string", default: "2" },
  machine: { type: "string", default: "lists" },
  scenario: { type: "string" },
  shrink: { type: "boolean", default: false },
  trace: { type: "string" },
  share: { type: "string" },
  help: { type: "boolean", short: "h" },
} as const;

type Values = ReturnType<
  typeof parseArgs<{ options: typeof OPTIONS }>
>["values"];

/**
 * @throws {TypeError} If an argument is unknown or invalid, or has no value.
 */
export function parseArguments(words: readonly string[]): SimArguments {
  const { values } = parseArgs({ args: [...words], options: OPTIONS });
  const { trace, shrink } = values;
  return {
    seeds: chooseSeeds(values),
    overrides: parseOverrides(values.options, values.ticks),
    workers: parseCount("workers", values.workers),
    machine: parseMachine(values),
    scenario: parseScenario(values),
    trace,
    shrink,
    share: parseShare(values.share),
  };
}

function chooseSeeds(values: Values): SeedChoice {
  if (values.help) return { type: "help" };
  const { seed, seeds, replay: trace } = values;
  const given = [seed, seeds, trace].filter((one) => one !== undefined);
  if (given.length !== 1) {
    throw new TypeError(
      `Cannot choose seeds: found ${given.length} of --seed, --seeds and --replay, expected one`,
    );
  }
  if (seed !== undefined) return { type: "one", seed: parseSeed(seed) };
  if (trace !== undefined) return { type: "trace", path: trace };
  const [from = "", through = "", ...more] = (seeds ?? "").split("..");
  if (more.length > 0) {
    throw new TypeError(`Cannot parse --seeds "${seeds}": expected A..B`);
  }
  const range = { from: parseSeed(from), through: parseSeed(through) };
  if (range.through < range.from) {
    throw new TypeError(
      `Cannot parse --seeds "${seeds}": the end is below the start`,
    );
  }
  return { type: "range", ...range };
}

/** @throws {TypeError} If `text` is not a seed. */
function parseSeed(text: string): number {
  const seed = Number(text);
  if (/^\d+$/.test(text) && Number.isSafeInteger(seed)) return seed;
  throw new TypeError(
    `Cannot parse the seed "${text}": expected a whole number from 0 on`,
  );
}

function parseMachine(
  { machine, replay, trace }: Values,
): SimArguments["machine"] {
  if (machine !== "kv" && machine !== "lists") {
    throw new TypeError(
      `Cannot parse --machine "${machine}": expected kv or lists`,
    );
  }
  if (machine === "kv" && (trace ?? replay) !== undefined) {
    throw new TypeError(
      "Cannot record or replay a run with --machine kv: traces only support the default machine",
    );
  }
  return machine;
}

function parseScenario(values: Values): ScenarioName | undefined {
  const { replay, scenario, trace } = values;
  if (scenario === undefined) return undefined;
  const name = SCENARIO_NAMES.find((one) => one === scenario);
  if (name === undefined) {
    throw new TypeError(
      `Cannot parse --scenario "${scenario}": expected ${
        SCENARIO_NAMES.join(" or ")
      }`,
    );
  }
  if ((replay ?? trace) === undefined) return name;
  throw new TypeError(
    "Cannot run a scenario with --replay or --trace: they only support the main run",
  );
}

function parseCount(name: string, text: string): number {
  const count = Number(text);
  if (/^\d+$/.test(text) && count >= 1 && count <= 100_000) return count;
  throw new TypeError(
    `Cannot parse --${name} "${text}": expected a whole number from 1 to 100000`,
  );
}

function parseOverrides(
  text: string | undefined,
  ticks: string | undefined,
): BuiltinOverrides {
  let given: BuiltinOverrides;
  try {
    given = JSON.parse(text ?? "{}");
    resolveOptions({ seed: 1, overrides: given });
  } catch (error) {
    throw new TypeError(
      `Cannot parse --options ${text}: ${messageOf(error)}`,
    );
  }
  return ticks === undefined
    ? given
    : { ...given, ticks: parseCount("ticks", ticks) };
}

function parseShare(text: string | undefined): SimArguments["share"] {
  if (text === undefined) return undefined;
  const [number = "", of = ""] = text.split("/");
  return { number: parseCount("share", number), of: parseCount("share", of) };
}
