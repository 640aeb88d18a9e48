/**
 * A mutant is a copy of the library with one deliberate bug (H140). Patches add
 * the bug to the copy. The sources themselves contain no code for mutants.
 *
 * @module
 */
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { SimOverrides } from "../../../src/simulator/mod.ts";
import type { ScenarioName } from "../simulator/scenarios.ts";

/** Replaces a text in one source file. */
export interface Patch {
  /** Path from the project's root. Set only if `find` occurs in several files. */
  readonly file?: string;
  /** The old text, which must occur exactly once. */
  readonly find: string;
  /** The new text. */
  readonly replace: string;
}

/** How the simulator's own checkers detect a bug. */
export interface Detection {
  /** The kind of failure that they report. */
  readonly kind: "liveness" | "safety";
  /** Options with which fewer seeds reach the bug. */
  readonly overrides?: SimOverrides;
}

/** One deliberate bug. */
export interface Mutant {
  /** Name of the mutant on the command line and in the report. */
  readonly id: string;
  /**
   * The hazards or sections of the thesis whose rules the bug breaks, or `–` if
   * none fits.
   */
  readonly hazard: string;
  /** What the library does wrong. */
  readonly what: string;
  /**
   * Test files that are likely to find the bug. Required unless the mutant
   * patches `catalog`, `core`, `durable_object`, `rsm` or `sqlite` in `src`, where
   * the default is the folder of the same name in `tests`.
   */
  readonly tests?: readonly string[] | undefined;
  /** The only scenario of the simulator that runs the code with the bug. */
  readonly scenario?: ScenarioName | undefined;
  /**
   * Makes the mutant a test of the simulator: it survives unless the checkers
   * also detect it, without help from the core's own `check()`.
   */
  readonly checkers?: Detection | undefined;
  /** The replacements that create the bug. All of them are applied. */
  readonly patches: readonly Patch[];
}

/** A mutant whose list supplies the fields that it omits. */
export type Bug = Pick<Mutant, "id" | "patches" | "what"> & Partial<Mutant>;

/** A patch does not fit the sources any more. */
export class StalePatchError extends Error {
  override name = "StalePatchError";
}

/** The text of each file that a mutant may patch, by its path. */
export type Sources = ReadonlyMap<string, string>;

/** Reads the production code of the project at `root`. */
export function readSources(root: string): Sources {
  const paths = globSync(
    ["{src,storage,transports,examples/kv,contrib/etcd}/**/*.{ts,js}"],
    { cwd: root, exclude: ["**/node_modules"] },
  ).map((path) => path.replaceAll("\\", "/"))
    .filter((path) => !/^(src\/testing|contrib\/etcd\/tests)\//.test(path));
  return new Map(
    paths.map((path) => [path, readFileSync(join(root, path), "utf8")]),
  );
}

/**
 * Applies the patches of a mutant. Returns a map from the path of each changed
 * file to its new text.
 *
 * @throws {StalePatchError} If an old text does not occur exactly once, or
 * equals the new one.
 */
export function patchedFiles(
  mutant: Pick<Mutant, "id" | "patches">,
  sources: Sources,
): Map<string, string> {
  const files = new Map<string, string>();
  const read = (path: string) => files.get(path) ?? sources.get(path) ?? "";
  for (const { file, find, replace } of mutant.patches) {
    const places = (file === undefined ? [...sources.keys()] : [file])
      .flatMap((path) => read(path).split(find).slice(1).map(() => path));
    const [path] = places;
    if (path === undefined || places.length > 1 || find === replace) {
      throw new StalePatchError(
        `Cannot make the mutant "${mutant.id}": a patch fits ${places.length} places [${places}], expected 1: ${
          JSON.stringify(find)
        }`,
      );
    }
    files.set(path, read(path).replace(find, () => replace));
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

/** One of `count` equal parts of a campaign. `index` starts at 1. */
export interface Shard {
  readonly index: number;
  readonly count: number;
}

/** Interleaves the shards, because neighbors in the catalogue cost about the same. */
export function takeShard(
  mutants: readonly Mutant[],
  { index, count }: Shard,
): Mutant[] {
  return mutants.filter((_, at) => at % count === index - 1);
}
