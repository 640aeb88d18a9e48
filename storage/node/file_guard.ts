/**
 * Checks that open files are still the ones that a restart would find. On POSIX,
 * writes and flushes keep succeeding after a file is removed, moved or replaced.
 *
 * No check opens a file, because closing it would release SQLite's locks.
 *
 * @module
 */
import fs from "node:fs";
import { RaftError } from "../../src/contracts/errors.ts";
import { errorCode } from "../common/errors.ts";

/** Throws `storageFailed` if a guarded file was removed, moved or replaced. */
export type FileCheck = () => void;

/** Options of {@linkcode pinFile}. */
export interface PinOptions {
  /** The last sentence of the error, which tells the operator what to do. */
  readonly advice?: string;
  /** False if a symbolic link to the file must not take its place. */
  readonly followsLinks?: boolean;
}

/** How long a check stays valid while its folders do not change. */
const RECHECK_MS = 50;
/**
 * Upper bounds for the resolution of file timestamps, on file systems with and
 * without sub-second precision.
 */
const RESOLUTION_MS = { fine: 20, coarse: 2_000 } as const;

/**
 * Returns a check that an absolute path still leads to the same file. The file
 * must stay open, or a new one could reuse its inode.
 *
 * @throws {RaftError} `storageFailed` if the file is already missing.
 */
export function pinFile(path: string, options: PinOptions = {}): FileCheck {
  const {
    advice = "Put it back and restart, or replace the member if it is gone",
    followsLinks = true,
  } = options;
  const lost = (what: string) =>
    new RaftError(
      "storageFailed",
      `Cannot write: "${path}" was ${what} while it was in use. ${advice}`,
      { file: path },
    );
  const identify = () => {
    try {
      // Use bigints, because an inode number can exceed the safe integers.
      const stat = followsLinks ? fs.statSync : fs.lstatSync;
      const { dev, ino } = stat(path, { bigint: true });
      return `${dev}:${ino}`;
    } catch (error) {
      const isGone = ["ENOENT", "ENOTDIR"].includes(errorCode(error) ?? "");
      throw isGone ? lost("removed or moved") : error;
    }
  };
  const identity = identify();
  return () => {
    if (identify() !== identity) throw lost("replaced");
  };
}

/**
 * Makes `check` cheap enough for every commit, by skipping it while the entries
 * of `folders` cannot have changed. The check still runs every 50 ms, to cover
 * files in other folders.
 *
 * Checking a file directly can make its next flush 50% slower: since Linux
 * 6.13, reading a file's timestamps makes the next write update its inode.
 */
export function watchFolders(
  folders: readonly string[],
  check: FileCheck,
): FileCheck {
  const paths = [...new Set(folders)];
  const known = paths.map(() => UNREADABLE);
  /**
   * Before this time, a further change to a folder could get the same timestamp
   * as the last change, and go unnoticed.
   */
  let settledAtMs = 0;
  let checkedAtMs = -Infinity;
  return () => {
    for (let at = 0; at < paths.length; at++) {
      const version = readVersion(paths[at] ?? "");
      if (isSameVersion(version, known[at] ?? UNREADABLE)) continue;
      known[at] = version;
      const resolution = version.mtimeMs % 1_000 === 0 ? "coarse" : "fine";
      const endMs = performance.now() + RESOLUTION_MS[resolution];
      settledAtMs = Math.max(settledAtMs, endMs);
    }
    const nowMs = performance.now();
    if (checkedAtMs >= settledAtMs && nowMs < checkedAtMs + RECHECK_MS) return;
    check();
    checkedAtMs = nowMs;
  };
}

/** The attributes of a folder that change when its entries do. */
type FolderVersion = Pick<fs.Stats, "ctimeMs" | "ino" | "mtimeMs">;

/** Differs from every version, including itself. */
const UNREADABLE: FolderVersion = { ctimeMs: NaN, ino: NaN, mtimeMs: NaN };

function isSameVersion(a: FolderVersion, b: FolderVersion): boolean {
  return a.mtimeMs === b.mtimeMs && a.ctimeMs === b.ctimeMs && a.ino === b.ino;
}

function readVersion(folder: string): FolderVersion {
  try {
    if (!("Deno" in globalThis)) return fs.statSync(folder);
    // Deno's own call takes a third of the time.
    const { ctime, ino, mtime } = Deno.statSync(folder);
    const mtimeMs = mtime?.getTime() ?? NaN;
    return { ctimeMs: ctime?.getTime() ?? 0, ino: ino ?? 0, mtimeMs };
  } catch {
    return UNREADABLE;
  }
}
