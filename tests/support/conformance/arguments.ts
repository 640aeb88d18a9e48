/**
 * Parses the command line of `deno task conformance`.
 *
 * @module
 */
import { parseArgs } from "node:util";
import type { Level } from "./compare.ts";

/** The usage line, printed after a wrong command line. */
export const USAGE = "usage: deno task conformance DIR [--level 1|2|3]";

/** The parsed command line. */
export interface ConformanceArguments {
  /** The folder of the kit. */
  readonly folder: string;
  readonly level: Level;
}

/**
 * Parses the command line.
 *
 * @throws {TypeError} If an argument is missing, unknown or wrong.
 */
export function parseArguments(words: readonly string[]): ConformanceArguments {
  const { positionals, values } = parseArgs({
    args: [...words],
    allowPositionals: true,
    options: { level: { type: "string", default: "3" } },
  });
  const [folder, ...others] = positionals;
  if (folder === undefined) {
    throw new TypeError("Cannot run the kit: DIR, its folder, is missing");
  }
  if (others.length > 0) {
    throw new TypeError(
      `Cannot run the kit: expected one folder, found ${
        positionals.join(", ")
      }`,
    );
  }
  return { folder, level: parseLevel(values.level) };
}

function parseLevel(word: string): Level {
  switch (word) {
    case "1":
      return 1;
    case "2":
      return 2;
    case "3":
      return 3;
    default:
      throw new TypeError(
        `Cannot run the kit: the level is "${word}", expected 1, 2 or 3`,
      );
  }
}
