/**
 * Measures the free space of a file system.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import process from "node:process";
import { isGranted } from "../../src/util/runtime.ts";

/** In bytes. */
export interface DiskSpace {
  readonly freeBytes: number;
  readonly totalBytes: number;
}

/** A `bsize` up to this is also the `frsize`, on all common file systems. */
const PLAIN_BLOCK_BYTES = 4096;
const STAT_TIMEOUT_MS = 1_000;

/**
 * Returns a function that measures the file system of a path. Linux counts
 * blocks in units of `frsize`. `bsize` is the preferred size of a transfer, which
 * is 256 times larger on virtiofs.
 */
export function createSpaceReader(): (path: string) => DiskSpace {
  const units = new Map<string, number>();
  return (path) => {
    const stats: fs.StatsFs & { frsize?: number } = fs.statfsSync(path);
    // Deno's `frsize` is a copy of `bsize`.
    const reported = "Deno" in globalThis ? undefined : stats.frsize;
    const unit = reported || units.get(path) || findUnit(path, stats.bsize);
    units.set(path, unit);
    return { freeBytes: stats.bavail * unit, totalBytes: stats.blocks * unit };
  };
}

/** Asks the program `stat` for `frsize`. Returns `bsize` if it cannot be run. */
function findUnit(path: string, bsize: number): number {
  const mayDiffer = process.platform === "linux" && bsize > PLAIN_BLOCK_BYTES;
  if (!mayDiffer || !isGranted("run") || !isGranted("env")) return bsize;
  try {
    const output = execFileSync("stat", ["-f", "-c", "%S", "--", path], {
      encoding: "utf8",
      stdio: ["ignore", "pipe", "ignore"],
      timeout: STAT_TIMEOUT_MS,
    });
    return Number(output) || bsize;
  } catch {
    return bsize;
  }
}
