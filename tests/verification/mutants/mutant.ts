/**
 * A mutant is a copy of the library with one deliberate bug (H140). Patches add
 * the bug to the copy. The sources themselves contain no code for mutants.
 *
 * @module
 */
import type { ScenarioName } from "../simulator/scenarios.ts";

/** Replaces a text in one source file. */
export interface Patch {
  /** Path relative to the project's root. */
  readonly file: string;
  /** The old text, which must occur exactly once in the file. */
  readonly find: string;
  /** The new text. */
  readonly replace: string;
}

/** One deliberate bug. */
export interface Mutant {
  /** Name of the mutant on the command line and in the report. */
  readonly id: string;
  /** The hazards or sections of the thesis whose rules the bug breaks. */
  readonly hazard: string;
  /** What the library does wrong. */
  readonly what: string;
  /**
   * Test files that are likely to find the bug.
   *
   * @default {all tests of the folders that the mutant patches}
   */
  readonly tests?: readonly string[] | undefined;
  /** The only scenario of the simulator that runs the code with the bug. */
  readonly scenario?: ScenarioName | undefined;
  /** The replacements that create the bug. All of them are applied. */
  readonly patches: readonly Patch[];
}

/** The test folder for each source folder. */
const TEST_FOLDERS: Readonly<Record<string, string>> = {
  "src/catalog/": "tests/catalog",
  "src/edge/": "tests/edge",
  "src/core/": "tests/core",
  "src/host/": "tests/host",
  "src/machines/sqlite/": "tests/machines/sqlite",
  "src/member/": "tests/member",
  "src/rsm/": "tests/rsm",
  "storage/": "tests/storage",
  "transports/": "tests/transports",
};

/** Returns the test files or folders that should find a mutant. */
export function testsOf({ patches, tests }: Mutant): readonly string[] {
  if (tests !== undefined) return tests;
  const folders = Object.entries(TEST_FOLDERS)
    .filter(([part]) => patches.some(({ file }) => file.startsWith(part)));
  return folders.map(([, folder]) => folder);
}

/**
 * Returns true if a mutant patches the core. Only these mutants can be found by
 * the conformance kit.
 */
export function isOfCore({ patches }: Mutant): boolean {
  return patches.some(({ file }) => file.startsWith("src/core/"));
}

/**
 * Returns true if a mutant patches the connections, the log or the edge. Most runs of the
 * simulator use models instead of this code.
 */
export function isOfRealParts({ patches }: Mutant): boolean {
  return patches.some(({ file }) => !/^src\/(?!edge\/)/.test(file));
}

/** Returns the scenario of the simulator that runs a mutant's code, if any. */
export function scenarioOf(
  { patches, scenario }: Mutant,
): ScenarioName | undefined {
  return patches.some(({ file }) => file.startsWith("src/catalog/"))
    ? "catalog"
    : scenario;
}

/** A patch does not fit the sources any more. */
export class StalePatchError extends Error {
  override name = "StalePatchError";
}

/**
 * Applies the patches of a mutant. Returns a map from the path of each changed
 * file to its new text.
 *
 * @param read Returns the text of a source file.
 * @throws {StalePatchError} If an old text does not occur exactly once, or
 * equals the new one.
 */
export function patchedFiles(
  mutant: Mutant,
  read: (file: string) => string,
): Map<string, string> {
  const files = new Map<string, string>();
  for (const { file, find, replace } of mutant.patches) {
    const text = files.get(file) ?? read(file);
    const parts = text.split(find);
    const [before = "", after = ""] = parts;
    if (parts.length !== 2 || find === replace) {
      throw new StalePatchError(
        `Cannot make the mutant "${mutant.id}": a patch fits ${file} in ${
          parts.length - 1
        } places, expected 1: ${JSON.stringify(find)}`,
      );
    }
    files.set(file, before + replace + after);
  }
  return files;
}

/**
 * Returns the mutants with these ids, in this order. Without ids, returns all
 * mutants.
 */
export function chooseMutants(
  mutants: readonly Mutant[],
  ids: readonly string[],
): Mutant[] {
  if (ids.length === 0) return [...mutants];
  return ids.map((id) => {
    const mutant = mutants.find((candidate) => candidate.id === id);
    if (mutant === undefined) {
      throw new RangeError(`Cannot find the mutant "${id}": unknown id`);
    }
    return mutant;
  });
}
