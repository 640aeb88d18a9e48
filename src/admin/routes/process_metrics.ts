/**
 * The metrics of the process, with the names that all Prometheus clients use.
 *
 * @module
 */
import { readdirSync, readFileSync } from "node:fs";
import process from "node:process";
import { formatMetrics } from "../../metrics/text.ts";

const METRICS: readonly (readonly [
  name: string,
  help: string,
  read: () => number,
])[] = [
  [
    "start_time_seconds",
    "Time when the process started.",
    () => Math.round(performance.timeOrigin) / 1_000,
  ],
  ["cpu_seconds_total", "CPU time used.", () => {
    const { system, user } = process.cpuUsage();
    return (user + system) / 1e6;
  }],
  ["resident_memory_bytes", "Memory in use.", () => process.memoryUsage().rss],
  [
    "open_fds",
    "Open files and sockets. Only on Linux.",
    // Exclude the descriptor used to read the directory.
    () => readdirSync("/proc/self/fd").length - 1,
  ],
  [
    "max_fds",
    "Maximum number of open files and sockets. Only on Linux.",
    () => {
      const limits = readFileSync("/proc/self/limits", "utf8");
      return Number(/^Max open files +(\d+)/m.exec(limits)?.[1]);
    },
  ],
];

/** Returns the metrics in the Prometheus text format. */
export function processMetrics(): string {
  return formatMetrics(
    "process_",
    METRICS.map(([name, help, read]) => [name, help, readIfAvailable(read)]),
  );
}

function readIfAvailable(read: () => number): number | null {
  try {
    return read();
  } catch {
    // The system has no such file, or Deno has no permission to read it.
    return null;
  }
}
