/** Splits a printed command as a shell does. */
import { execFileSync } from "node:child_process";
import process from "node:process";

/** Returns the arguments that a shell passes to `balsa`. */
export function parseInShell(command: string): string[] {
  const script = `balsa() { printf '%s\\0' "$@"; }\n${command}`;
  const env = { PATH: process.env.PATH, LC_ALL: "C.UTF-8" };
  return execFileSync("bash", ["-c", script], { encoding: "utf8", env })
    .split("\0").slice(0, -1);
}
