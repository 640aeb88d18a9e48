/**
 * Records runs as text with one JSON line per event. A recorded run can be
 * inspected, compared, and replayed after the code has changed.
 *
 * @module
 */
import type { SimOverrides } from "../../../src/simulator/options/options.ts";
import type { SimResult } from "../../../src/simulator/simulate.ts";
import { type BuiltinRun, resolveOptions, runBuiltin } from "./run_builtin.ts";
import { isRecord } from "../../../src/util/is_object.ts";

/** Version of the trace format, stored in the first line. */
export const TRACE_VERSION = 2;

/** The first difference between a recorded run and its replay. */
export interface TraceDifference {
  /** Number of the first different line, starting at 1. */
  readonly line: number;
  /** The recorded line; `undefined` if the recording ends before it. */
  readonly recorded: string | undefined;
  /** The replayed line; `undefined` if the replay ends before it. */
  readonly replayed: string | undefined;
}

/** The result of a replay. */
export interface Replay {
  /** The result of the replayed run. */
  readonly result: SimResult;
  /** The first difference; `undefined` if the runs are equal. */
  readonly difference: TraceDifference | undefined;
}

/**
 * Runs a seed and records it. The first line contains the version and all
 * options. Each event has one line. The last line contains the result.
 *
 * @param write Called with each line, without a line break.
 */
export async function recordTrace(
  options: BuiltinRun,
  write: (line: string) => void,
): Promise<SimResult> {
  const header = { version: TRACE_VERSION, options: resolveOptions(options) };
  write(JSON.stringify(header));
  const replacer = createReplacer();
  const result = await runBuiltin({
    ...options,
    onEvent(line) {
      const { at, event, states } = line;
      write(JSON.stringify({ at, event, states }, replacer));
      options.onEvent?.(line);
    },
  });
  const { hash, failure } = result;
  write(JSON.stringify({
    hash,
    verdict: failure?.kind ?? "ok",
    check: failure?.check ?? null,
  }));
  return result;
}

/**
 * Replays a recorded run with its options and compares all lines.
 *
 * @param options Hooks and parts of the recorded run.
 * @throws {TypeError} If the first line is not a header of this version.
 */
export async function replayTrace(
  lines: readonly string[],
  options: Omit<BuiltinRun, "seed" | "overrides"> = {},
): Promise<Replay> {
  const { seed, overrides } = readHeader(lines[0] ?? "");
  let count = 0;
  let difference: TraceDifference | undefined;
  const compare = (replayed: string | undefined) => {
    const recorded = lines[count++];
    if (replayed !== recorded) {
      difference ??= { line: count, recorded, replayed };
    }
  };
  const result = await recordTrace({ ...options, seed, overrides }, compare);
  if (count < lines.length) compare(undefined);
  return { result, difference };
}

/** Reads the seed and the options from the first line. */
function readHeader(line: string): { seed: number; overrides: SimOverrides } {
  let header: unknown;
  try {
    header = JSON.parse(line);
  } catch {
    // Invalid JSON also causes the error below.
  }
  if (!isRecord(header)) {
    throw new TypeError(
      "Cannot replay: the first line is not a JSON object, expected the header of a trace",
    );
  }
  const { version, options } = header;
  if (version !== TRACE_VERSION) {
    throw new TypeError(
      `Cannot replay: the trace has version ${version}, expected ${TRACE_VERSION}`,
    );
  }
  const { seed, ...overrides } = isRecord(options) ? options : {};
  if (typeof seed !== "number") {
    throw new TypeError("Cannot replay: the header of the trace has no seed");
  }
  return { seed, overrides };
}

/**
 * Converts byte arrays to hexadecimal text and bigints to decimal text. Disk
 * ids are random, so the trace numbers them instead.
 */
export function createReplacer(): (key: string, value: unknown) => unknown {
  const disks = new Map<unknown, string>();
  return (key, value) => {
    if (key === "storageId" && typeof value === "string") {
      const name = disks.get(value) ?? `disk ${disks.size + 1}`;
      disks.set(value, name);
      return name;
    }
    if (value instanceof Uint8Array) return value.toHex();
    return typeof value === "bigint" ? `${value}` : value;
  };
}
