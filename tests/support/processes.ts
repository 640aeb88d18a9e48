/** Helpers for child processes. */
import type { ChildProcess } from "node:child_process";
import process from "node:process";

/**
 * Sends a signal. Does not use `child.kill`, because Deno then reports the
 * signal instead of the exit code.
 */
export function sendSignal(
  child: ChildProcess,
  signal: NodeJS.Signals,
): void {
  if (child.pid === undefined || child.exitCode !== null) return;
  try {
    process.kill(child.pid, signal);
  } catch {
    // The process has just ended.
  }
}
