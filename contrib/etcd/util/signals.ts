/**
 * Makes signals work as users expect, however the process was started.
 *
 * @module
 */
import { readFileSync } from "node:fs";
import { constants } from "node:os";
import process from "node:process";

/**
 * True if SIGHUP was ignored at startup, as under `nohup`. Detectable only on
 * Linux, and not on Node, which resets the signal when it starts.
 */
const IGNORES_HANG_UP = isIgnored("SIGHUP");

/** Call this once, before the program listens for signals or starts a child. */
export function prepareSignals(): void {
  // Deno stops ignoring SIGHUP as soon as any signal listener is added.
  if (IGNORES_HANG_UP) process.on("SIGHUP", () => {});
  // If the parent has ignored SIGCHLD, the system discards the exit codes of
  // children, and Deno and Bun fail. A listener overrides this.
  if (process.platform !== "win32") process.on("SIGCHLD", () => {});
}

function isIgnored(signal: NodeJS.Signals): boolean {
  try {
    const status = readFileSync("/proc/self/status", "utf8");
    const mask = BigInt(`0x${/^SigIgn:\s*(\w+)/m.exec(status)?.[1]}`);
    return (mask >> BigInt(constants.signals[signal] - 1) & 1n) === 1n;
  } catch {
    return false;
  }
}
