/**
 * Copies of the project to which the patches of mutants are applied.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import process from "node:process";
import { writeConfigs } from "../../../tools/choose_config.ts";
import { MODULE as THREAD_BUNDLE } from "../../../tools/sqlite_thread.ts";
import {
  type Mutant,
  patchedFiles,
  readSources,
  type Sources,
} from "./mutant.ts";

/** Files and folders that the suites need. */
const NEEDED: readonly string[] = [
  "CHANGELOG.md",
  "contrib",
  "deno.json",
  "deno.lock",
  "docs/guides",
  "examples",
  "mod.ts",
  "package.json",
  "src",
  "storage",
  "tests",
  "tools",
  "transports",
];

/** A copy of the project. It contains the patches of at most one mutant. */
export class Workshop {
  /** Root of the copy. */
  readonly folder: string;
  /** Paths of the files that are currently patched. */
  #patched: readonly string[] = [];
  readonly #originals: Sources;

  /** Copies the needed files of the project at `sources`. */
  constructor(sources: string) {
    this.folder = claimFolder();
    for (const path of NEEDED) {
      const target = join(this.folder, path);
      mkdirSync(dirname(target), { recursive: true });
      cpSync(join(sources, path), target, { recursive: true });
    }
    writeConfigs(this.folder);
    this.#originals = readSources(this.folder);
  }

  /**
   * Removes the patches of the previous mutant and applies those of `mutant`.
   * With `undefined`, the copy equals the original again.
   *
   * @returns The paths of the patched files.
   * @throws {StalePatchError} If the patches do not fit the sources.
   */
  become(mutant: Mutant | undefined): readonly string[] {
    const files = mutant === undefined
      ? new Map<string, string>()
      : patchedFiles(mutant, this.#originals);
    for (const file of this.#patched) {
      writeFileSync(join(this.folder, file), this.#originals.get(file) ?? "");
    }
    for (const [file, text] of files) {
      writeFileSync(join(this.folder, file), text);
    }
    const paths = this.#patched = [...files.keys()];
    // SQLite's threads run a bundle, which must get the bug as well.
    if (paths.some((path) => path.startsWith("src/sqlite/"))) {
      this.#patched = [...paths, THREAD_BUNDLE];
      execFileSync(process.execPath, ["run", "-A", "tools/sqlite_thread.ts"], {
        cwd: this.folder,
      });
    }
    return paths;
  }

  /** Deletes the copy. */
  close(): void {
    if (existsSync(this.folder)) rmSync(this.folder, { recursive: true });
  }
}

/**
 * Creates a temporary folder with the first free number. Deno caches transpiled
 * modules by path, so with random names, every campaign would transpile the
 * project again and leave the result in the cache.
 */
function claimFolder(): string {
  for (let number = 1;; number++) {
    const folder = join(tmpdir(), `balsa-mutants-${number}`);
    try {
      mkdirSync(folder, { mode: 0o700 });
      return folder;
    } catch (error) {
      if (!existsSync(folder)) throw error;
    }
  }
}
