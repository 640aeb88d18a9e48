/**
 * Files that are read again when they change.
 *
 * @module
 */
import { readFileSync, statSync } from "node:fs";
import { findPathSlip } from "../codec/kinds/path.ts";
import { messageOf } from "../contracts/errors.ts";
import { isObject } from "../util/is_object.ts";

/** Shortest time between two checks of the files. */
const CHECK_MS = 1_000;

/** Options of {@linkcode ReloadedFiles}. */
export interface ReloadedFilesOptions<T> {
  /** Paths of the files that belong together. */
  readonly paths: readonly string[];
  /**
   * Parses the files' contents, given in the order of `paths`. Throws if one is
   * invalid.
   */
  readonly parse: (...texts: readonly string[]) => T;
  readonly log: (line: string, level: "info" | "warn") => void;
  /** The verb of the log line about new content. @default {"uses"} */
  readonly verb?: string | undefined;
  /** Returns the time in milliseconds. @default {performance.now} */
  readonly now?: (() => number) | undefined;
}

/**
 * A value parsed from files and reloaded when they change, so that certificates
 * and tokens can be rotated without a restart.
 */
export class ReloadedFiles<T> {
  readonly #options: ReloadedFilesOptions<T>;
  readonly #now: () => number;
  #value: T;
  /** Contents of the files that are in use. */
  #texts: readonly string[];
  #checkedAt: number;
  /** Why the newest files cannot be used. Empty if they are in use. */
  #failure = "";

  /**
   * Reads the files.
   *
   * @throws {Error} If a file cannot be read or is not valid.
   */
  constructor(options: ReloadedFilesOptions<T>) {
    this.#options = options;
    this.#now = options.now ?? (() => performance.now());
    this.#checkedAt = this.#now();
    this.#texts = options.paths.map(readFirst);
    this.#value = options.parse(...this.#texts);
  }

  /**
   * The value of the newest valid files. Checks for changes at most once a
   * second. Returns the same object as long as the files stay the same.
   */
  get value(): T {
    const now = this.#now();
    if (now - this.#checkedAt >= CHECK_MS) {
      this.#checkedAt = now;
      this.#update();
    }
    return this.#value;
  }

  #update(): void {
    const { log, parse, paths, verb = "uses" } = this.#options;
    try {
      const texts = paths.map((path, index) =>
        // Reread only regular files, because a pipe can be read only once.
        statSync(path).isFile()
          ? readFileSync(path, "utf8")
          : this.#texts[index] ?? ""
      );
      const isNew = texts.some((text, index) => text !== this.#texts[index]);
      if (isNew) this.#value = parse(...texts);
      this.#texts = texts;
      this.#failure = "";
      if (isNew) log(`${verb} the new content of ${paths.join(", ")}`, "info");
    } catch (error) {
      const failure = messageOf(error);
      if (failure === this.#failure) return;
      this.#failure = failure;
      log(
        `cannot use the new content of ${
          paths.join(", ")
        } and keeps the old one: ${failure}`,
        "warn",
      );
    }
  }
}

/**
 * Reads a file for the first time. Errors omit the path, because it may be the
 * credential itself, passed by mistake.
 */
function readFirst(
  path: string,
  index: number,
  all: readonly string[],
): string {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    const { code, name } = isObject(error) ? error : {};
    const file = all.length === 1 ? "The file" : `File ${index + 1}`;
    const slip = findPathSlip(path);
    const cause = slip === undefined ? "" : `: its path ${slip}`;
    throw new Error(`${file} cannot be read (${code ?? name})${cause}`);
  }
}
