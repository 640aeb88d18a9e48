/**
 * Gets earlier versions of this repository from its git history.
 *
 * @module
 */
import { run } from "../../tools/programs.ts";
import { temporaryDirectory } from "./temporary_directory.ts";

/** Returns a temporary directory with the files of a commit. */
export function extractCommit(commit: string): string {
  const root = temporaryDirectory();
  run("sh", ["-c", 'git archive "$1" | tar x -C "$2"', "sh", commit, root]);
  return root;
}
