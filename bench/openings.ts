/**
 * Measures how long it takes to open a large log. The baseline is reading the
 * same files with `cat`.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import type { GroupWrite } from "@balsa/raft";
import { EMPTY_CONF } from "@balsa/raft/core";
import { WalStorage } from "@balsa/raft/storage/wal";
import * as z from "zod";
import { runBench } from "./processes.ts";
import type { Context } from "./servers.ts";
import { type Cell, spread, type Table } from "./stats.ts";

/** Contents of the log. */
export interface LogContent {
  readonly directory: string;
  /** Number of entries in all groups together. */
  readonly entries: number;
  readonly groups: number;
  /** Size of an entry in bytes. */
  readonly bytes: number;
}

/** The log has 212 MiB in several segments. */
const CONTENT = { entries: 1_000_000, groups: 10, bytes: 128 } as const;
const DEPLOYMENT = "bench";
const WRITERS = 64;

/** Creates a log and opens it with and without its index files. */
export async function measureOpenings(context: Context): Promise<Table> {
  const log = { ...CONTENT, directory: join(context.directory, "opened") };
  await runBench(context.runtime, "fillLog", log);
  const rows: Cell[][] = [];
  for (const indexFiles of ["present", "missing"]) {
    const openMs: number[] = [];
    const peakMib: number[] = [];
    const catMs: number[] = [];
    for (let round = 0; round < context.rounds; round++) {
      if (indexFiles === "missing") dropIndexFiles(log.directory);
      const result = await runBench(context.runtime, "openLog", log);
      const figures = openingFigures.parse(result);
      openMs.push(figures.openMs);
      peakMib.push(figures.peakMib);
      catMs.push(figures.catMs);
    }
    rows.push([indexFiles, spread(openMs), spread(peakMib), spread(catMs)]);
  }
  return {
    title: "Opening a log of 1 000 000 entries of 128 bytes in 10 groups",
    head: ["index files", "ms", "peak MiB", "ms of cat"],
    rows,
  };
}

interface Opening {
  readonly openMs: number;
  /** Peak memory of the process. */
  readonly peakMib: number;
  /** How long `cat` needs for the same files. */
  readonly catMs: number;
}

const openingFigures: z.ZodType<Opening> = z.object({
  openMs: z.number(),
  peakMib: z.number(),
  catMs: z.number(),
});

/**
 * Creates the log. Each entry is a separate record, which is the slowest case
 * for opening.
 */
export async function fillLog(content: LogContent): Promise<null> {
  const { directory, entries, groups, bytes } = content;
  const storage = new WalStorage({ directory, flush: "none" });
  await storage.open({ deployment: DEPLOYMENT });
  const ids = Array.from({ length: groups }, (_, at) => at + 1);
  await storage.write(ids.map(createGroup));
  const data = new Uint8Array(bytes).fill(120);
  let last = 0;
  const writer = async () => {
    while (last < entries / groups) {
      const index = ++last;
      const entry = { type: "command", term: 1, index, data } as const;
      await storage.write(ids.map((group) => ({ group, entries: [entry] })));
    }
  };
  await Promise.all(Array.from({ length: WRITERS }, writer));
  await storage.close();
  return null;
}

function createGroup(group: number): GroupWrite {
  const conf = { ...EMPTY_CONF, voters: [1] };
  const snapshot = { index: 0, term: 0, conf };
  return { group, create: { id: 1, snapshot }, entries: [] };
}

/** Opens a log in this process. Use a new process for each measurement. */
export async function measureOpening(
  { directory, entries }: { readonly directory: string; entries: number },
): Promise<Opening> {
  const storage = new WalStorage({ directory });
  const start = performance.now();
  const { groups } = await storage.open({ deployment: DEPLOYMENT });
  const openMs = performance.now() - start;
  const peakMib = readPeak() / (1 << 20);
  const found = groups.reduce((sum, { lastIndex }) => sum + lastIndex, 0);
  if (found !== entries) {
    throw new Error(
      `Cannot read the log: it has ${found} entries, expected ${entries}`,
    );
  }
  await storage.close();
  return { openMs, peakMib, catMs: readAll(directory) };
}

/**
 * Removes the index files. The log can be opened without them, but more slowly.
 */
function dropIndexFiles(directory: string): void {
  for (const name of fs.readdirSync(directory)) {
    if (name.endsWith(".idx")) fs.unlinkSync(join(directory, name));
  }
}

/**
 * Returns the peak memory, or the current memory if the system does not provide
 * the peak.
 */
function readPeak(): number {
  try {
    const status = fs.readFileSync("/proc/self/status", "utf8");
    return Number(/^VmHWM:\s+(\d+) kB/m.exec(status)?.[1]) * 1_024;
  } catch {
    return process.memoryUsage().rss;
  }
}

/** Returns how long `cat` needs for all segments, in milliseconds. */
function readAll(directory: string): number {
  const paths = fs.readdirSync(directory)
    .filter((name) => name.endsWith(".wal"))
    .map((name) => join(directory, name));
  const start = performance.now();
  execFileSync("sh", ["-c", 'cat "$@" > /dev/null', "cat", ...paths]);
  return performance.now() - start;
}
