/**
 * Describes the host on which a benchmark runs.
 *
 * @module
 */
import { writeSync } from "node:fs";
import { open, readFile, rm } from "node:fs/promises";
import * as os from "node:os";
import { join } from "node:path";
import process from "node:process";
import { run } from "../tools/programs.ts";
import type { Runtime } from "./processes.ts";
import { spread } from "./stats.ts";

/**
 * Describes the commit, CPUs, memory, kernel, file system and runtime.
 */
export async function describeMachine(
  runtime: Runtime,
  directory: string,
): Promise<string> {
  const cpus = os.cpus();
  const model = cpus[0]?.model.trim() ?? "unknown CPU";
  const gib = Math.round(os.totalmem() / 2 ** 30);
  return [
    `Commit ${run("git", ["rev-parse", "--short=9", "HEAD"]).trim()} on`,
    `${cpus.length} cores (${model}), ${gib} GiB, ${os.type()} ` +
    `${os.release()}, data on ${await describeDisk(directory)} that flushes ` +
    `4 KiB in ${(await measureFlush(directory)).toFixed(2)} ms.`,
    `${runtime.name} ${runtime.version}; load generator on deno ` +
    `${process.versions["deno"]}; load average ${
      os.loadavg().map((load) => load.toFixed(2)).join(" ")
    }.`,
  ].join("\n");
}

const FLUSHES = 500;

/** Returns the median time for a write of 4 KiB with a flush. */
async function measureFlush(directory: string): Promise<number> {
  const path = join(directory, "flushes");
  const file = await open(path, "w");
  const took: number[] = [];
  for (let count = 0; count < FLUSHES; count++) {
    const startedAt = performance.now();
    writeSync(file.fd, new Uint8Array(4_096), 0, 4_096, 0);
    await file.datasync();
    took.push(performance.now() - startedAt);
  }
  await file.close();
  await rm(path);
  return spread(took).median;
}

/**
 * Returns the file system and the device of a directory. Only Linux provides
 * them.
 */
async function describeDisk(directory: string): Promise<string> {
  if (process.platform !== "linux") return "an unknown file system";
  const mounts = (await readFile("/proc/mounts", "utf8")).split("\n")
    .map((line) => line.split(" "))
    .filter(([, point]) => point !== undefined && holds(point, directory))
    .sort(([, a = ""], [, b = ""]) => b.length - a.length);
  const [device, , type] = mounts[0] ?? [];
  return device === undefined ? "an unknown file system" : `${type}, ${device}`;
}

function holds(mountPoint: string, directory: string): boolean {
  const prefix = mountPoint.endsWith("/") ? mountPoint : `${mountPoint}/`;
  return directory.startsWith(prefix);
}
