/**
 * Parses the command line of `deno task mutants`.
 *
 * @module
 */
import { parseArgs } from "node:util";

/** Printed for `--help` and for invalid arguments. */
export const USAGE: string = `deno task mutants [ID…]

Puts one deliberate bug after the other into a copy of the library, and tells
which suite finds the bug: the conformance kit, the simulator from seed 1 on,
or the tests.

  ID…                 only these mutants
  --seeds N           seeds a mutant may survive (default 2000)
  --workers N         mutants at the same time (default 2)
  --by SUITE          conformance, simulator or tests: only this suite;
                      first (default): one after the other, until one finds
                      the bug
  --json FILE         write the report as JSON
  --check-types       check the types of every mutant too
  --only-stale-check  see whether every patch fits the sources, run nothing

Exit codes: 0 all were found, 1 one survived or does not fit the sources,
64 wrong use.`;

/**
 * The suites to run (see `suites.ts`). `first`: all of them, one after the
 * other, until one finds the bug.
 */
export type Suites = "first" | "conformance" | "simulator" | "tests";

/** The parsed command line. */
export interface MutantArguments {
  readonly ids: readonly string[];
  readonly seeds: number;
  readonly workers: number;
  readonly by: Suites;
  readonly json: string | undefined;
  readonly checkTypes: boolean;
  readonly onlyStaleCheck: boolean;
  readonly help: boolean;
}

/**
 * Parses the arguments.
 *
 * @throws {TypeError} If an argument is unknown or invalid, or has no value.
 */
export function parseArguments(words: readonly string[]): MutantArguments {
  const { positionals: ids, values } = parseArgs({
    args: [...words],
    allowPositionals: true,
    options: {
      seeds: { type: "string", default: "2000" },
      workers: { type: "string", default: "2" },
      by: { type: "string", default: "first" },
      json: { type: "string" },
      "check-types": { type: "boolean", default: false },
      "only-stale-check": { type: "boolean", default: false },
      help: { type: "boolean", default: false },
    },
  });
  return {
    ids,
    seeds: parseCount("--seeds", values.seeds),
    workers: parseCount("--workers", values.workers),
    by: parseSuites(values.by),
    json: values.json,
    checkTypes: values["check-types"],
    onlyStaleCheck: values["only-stale-check"],
    help: values.help,
  };
}

function parseSuites(text: string): Suites {
  switch (text) {
    case "first":
    case "conformance":
    case "simulator":
    case "tests":
      return text;
    default:
      throw new TypeError(
        `Cannot read --by "${text}": expected first, conformance, simulator or tests`,
      );
  }
}

function parseCount(name: string, text: string): number {
  const count = Number(text);
  if (/^\d+$/.test(text) && count >= 1 && count <= 1_000_000) return count;
  throw new TypeError(
    `Cannot read ${name} "${text}": expected a whole number from 1 to 1000000`,
  );
}
