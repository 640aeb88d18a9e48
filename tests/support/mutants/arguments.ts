/**
 * Parses the command line of `deno task mutants`.
 *
 * @module
 */
import { parseArgs } from "node:util";
import type { Shard } from "./mutant.ts";

/** Printed for `--help` and for invalid arguments. */
export const USAGE: string = `deno task mutants [ID…]

Injects deliberate bugs into a copy of the library, one at a time, and reports
which check detects each: a test or the simulator.

  ID…           only these mutants
  --shard I/N   only every Nth mutant, starting with the Ith
  --seeds N     the last seed that the simulator tries (default 2000)
  --workers N   mutants at the same time (default 2)
  --json FILE   write the report as JSON

Exit codes: 0 all were killed, 1 one survived or is invalid, 64 usage error.`;

/** The parsed command line. */
export interface MutantArguments {
  readonly ids: readonly string[];
  readonly shard: Shard;
  readonly seeds: number;
  readonly workers: number;
  readonly json: string | undefined;
  readonly help: boolean;
}

/** @throws {TypeError} If an argument is unknown or invalid, or has no value. */
export function parseArguments(words: readonly string[]): MutantArguments {
  const { positionals: ids, values } = parseArgs({
    args: [...words],
    allowPositionals: true,
    options: {
      shard: { type: "string", default: "1/1" },
      seeds: { type: "string", default: "2000" },
      workers: { type: "string", default: "2" },
      json: { type: "string" },
      help: { type: "boolean", default: false },
    },
  });
  return {
    ids,
    shard: parseShard(values.shard),
    seeds: parseCount("--seeds", values.seeds),
    workers: parseCount("--workers", values.workers),
    json: values.json,
    help: values.help,
  };
}

function parseShard(text: string): Shard {
  const [, index = 0, count = 0] = /^(\d+)\/(\d+)$/.exec(text)?.map(Number) ??
    [];
  if (index >= 1 && index <= count) return { index, count };
  throw new TypeError(
    `Cannot read --shard "${text}": expected I/N with I from 1 to N`,
  );
}

function parseCount(name: string, text: string): number {
  const count = Number(text);
  if (/^\d+$/.test(text) && count >= 1 && count <= 1_000_000) return count;
  throw new TypeError(
    `Cannot read ${name} "${text}": expected a whole number from 1 to 1000000`,
  );
}
