/**
 * Parses the command line of `deno task verify explore`.
 *
 * @module
 */
import { parseArgs } from "node:util";
import {
  type Bounds,
  CHANGE_KINDS,
  type ChangeKind,
  DEFAULT_BOUNDS,
} from "./bounds.ts";
import { MAX_BOUND } from "./budget.ts";

/** The help text. Also printed after a wrong command line. */
export const USAGE: string = `deno task verify explore -- [options]

Without bounds, runs a suite of complete searches. With bounds, runs one search.

  --members N      voters at the start (default ${DEFAULT_BOUNDS.members})
  --terms N        highest term (default ${DEFAULT_BOUNDS.terms})
  --entries N      commands proposed (default ${DEFAULT_BOUNDS.entries})
  --crashes N      crashes (default ${DEFAULT_BOUNDS.crashes})
  --stalls N       times that a disk stalls (default ${DEFAULT_BOUNDS.stalls})
  --heartbeats N   rounds of heartbeats (default ${DEFAULT_BOUNDS.heartbeats})
  --change KIND    ${CHANGE_KINDS.join(", ")} (default ${DEFAULT_BOUNDS.change})
  --pre-vote       campaigns begin with a pre-vote
  --max-states N   stop a search after N states (default ${10_000_000})
  --seconds N      stop a search after N seconds (default 3600)
  --bug NAME       add a deliberate bug; "list" prints all names
  --save FILE      save the actions that lead to a violation
  --replay FILE    repeat saved actions, with the given bounds and bug

Messages may be lost, repeated and reordered without limit.
Exit codes: 0 no violation, 1 a violation, 2 a search was incomplete,
64 wrong command line.`;

/** The parsed command line. */
export interface ExploreArguments {
  /** The bounds of a single search; `undefined` if none were given. */
  readonly bounds: Bounds | undefined;
  readonly maxStates: number;
  readonly seconds: number;
  readonly bug: string | undefined;
  readonly save: string | undefined;
  readonly replay: string | undefined;
  readonly help: boolean;
}

const COUNTS = [
  "members",
  "terms",
  "entries",
  "crashes",
  "stalls",
  "heartbeats",
] as const;

const OPTIONS = {
  members: { type: "string" },
  terms: { type: "string" },
  entries: { type: "string" },
  crashes: { type: "string" },
  stalls: { type: "string" },
  heartbeats: { type: "string" },
  change: { type: "string" },
  "pre-vote": { type: "boolean" },
  "max-states": { type: "string", default: "10000000" },
  seconds: { type: "string", default: "3600" },
  bug: { type: "string" },
  save: { type: "string" },
  replay: { type: "string" },
  help: { type: "boolean", default: false },
} as const;

type Values = ReturnType<
  typeof parseArgs<{ options: typeof OPTIONS }>
>["values"];

/**
 * Parses the command line.
 *
 * @throws {TypeError} If an option is unknown, has no value, or has a wrong
 * value.
 */
export function parseArguments(words: readonly string[]): ExploreArguments {
  const { values } = parseArgs({ args: [...words], options: OPTIONS });
  const { bug, save, replay, help } = values;
  return {
    bounds: parseBounds(values),
    maxStates: count("max-states", values["max-states"]),
    seconds: count("seconds", values.seconds),
    bug,
    save,
    replay,
    help,
  };
}

function parseBounds(values: Values): Bounds | undefined {
  const names = [...COUNTS, "change", "pre-vote"] as const;
  if (names.every((name) => values[name] === undefined)) return undefined;
  const counts = Object.fromEntries(COUNTS.map((name) => {
    const text = values[name] ?? `${DEFAULT_BOUNDS[name]}`;
    const value = count(name, text);
    if (value <= MAX_BOUND) return [name, value];
    throw new TypeError(
      `Cannot explore with --${name} ${value}: expected at most ${MAX_BOUND}`,
    );
  }));
  return {
    ...DEFAULT_BOUNDS,
    ...counts,
    change: changeOf(values.change ?? DEFAULT_BOUNDS.change),
    preVote: values["pre-vote"] ?? false,
  };
}

function changeOf(text: string): ChangeKind {
  const kind = CHANGE_KINDS.find((name) => name === text);
  if (kind !== undefined) return kind;
  throw new TypeError(
    `Cannot read --change "${text}": expected one of ${
      CHANGE_KINDS.join(", ")
    }`,
  );
}

function count(name: string, text: string): number {
  const value = Number(text);
  if (/^\d+$/.test(text) && Number.isSafeInteger(value)) return value;
  throw new TypeError(
    `Cannot read --${name} "${text}": expected a whole number`,
  );
}
