/** Helpers for child processes. */
import type { ChildProcess } from "node:child_process";
import { readFileSync } from "node:fs";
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

/**
 * Length of a clock tick in `/proc`. The kernel always counts 100 ticks per
 * second there.
 */
const CLOCK_TICK_MS = 10;

/**
 * Returns the CPU time of all given processes. Only Linux provides it.
 */
export function processorMs(pids: readonly number[]): number | null {
  if (process.platform !== "linux") return null;
  let ticks = 0;
  for (const pid of pids) {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
    // The command name is in brackets and may contain spaces. So start after
    // the closing bracket.
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    ticks += Number(fields[11]) + Number(fields[12]);
  }
  return ticks * CLOCK_TICK_MS;
}
