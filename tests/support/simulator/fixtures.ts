/**
 * Helpers for tests of single parts of the simulator.
 *
 * @module
 */
import { assertEquals, assertThrows } from "@std/assert";
import {
  type ConfState,
  EMPTY_CONF,
  INITIAL_HARD_STATE,
  type MemberId,
  type RawNodeOptions,
} from "../../../src/core/mod.ts";
import { GroupDisk } from "../../../src/simulator/world/disk.ts";
import { LogPrefix } from "../../../src/simulator/checks/logs.ts";
import { MarkCounter } from "../../../src/simulator/base/marks.ts";
import { drawOptions } from "../../../src/simulator/options/draw_options.ts";
import type { NetworkOptions } from "../../../src/simulator/options/options.ts";
import type { SimFailure } from "../../../src/simulator/simulate.ts";
import { SimRandom, type SimResult } from "../../../src/simulator/mod.ts";
import { Violation } from "../../../src/simulator/base/violation.ts";
import {
  CALM_NETWORK,
  SimNetwork,
} from "../../../src/simulator/platform/network.ts";
import {
  type ProcessParts,
  SimClock,
  SimProcess,
} from "../../../src/simulator/platform/process.ts";
import { VirtualTime } from "../../../src/simulator/base/virtual_time.ts";
import {
  Wiring,
  type WiringParts,
} from "../../../src/simulator/platform/wiring.ts";
import { restored } from "../core/cluster.ts";
import { addMarks, type Coverage, noMarks } from "./marks.ts";

/** Creates virtual time without an observer and without a limit. */
export function newTime(): VirtualTime {
  return new VirtualTime({ observe: () => {}, maxSteps: () => Infinity });
}

/** Creates a process with an exact clock and without delays. */
export function newProcess(
  time: VirtualTime,
  parts: Partial<ProcessParts> = {},
): SimProcess {
  return new SimProcess({
    host: 1,
    generation: 1,
    time,
    clock: new SimClock(1),
    random: new SimRandom(1),
    turnMs: 0,
    jitterMs: 0,
    roundsDown: false,
    ...parts,
  });
}

/** Lets virtual time pass until `work` settles. */
export async function drive<T>(
  time: VirtualTime,
  work: Promise<T>,
): Promise<T> {
  let isOver = false;
  const end = () => {
    isOver = true;
  };
  work.then(end, end);
  while (!isOver) await time.runUntil(time.now + 1);
  return await work;
}

/** Creates the checkers' view of an empty disk. */
export function newView(committed: LogPrefix = new LogPrefix()): GroupDisk {
  return new GroupDisk({ committed, omittedDigest: () => 0 });
}

/** Options of a core with an empty log, by default the only voter. */
export function newCoreOptions(
  id: MemberId,
  conf: ConfState = { ...EMPTY_CONF, voters: [id] },
): RawNodeOptions {
  const disk = { hardState: INITIAL_HARD_STATE, entries: [] };
  return { id, random: () => 0.5, restored: restored(disk, conf) };
}

/** A network without faults, and the parts that connect hosts to it. */
export function newNetwork(
  time: VirtualTime,
  options: Partial<NetworkOptions> = {},
): WiringParts & { readonly wiring: Wiring } {
  const marks = new MarkCounter();
  const random = new SimRandom(1);
  const network: SimNetwork = new SimNetwork({
    options: { ...CALM_NETWORK, spreadMs: 0, ...options },
    random,
    marks,
    deliver: (delayMs, packet) => wiring.deliver(delayMs, packet),
  });
  const parts: WiringParts = {
    options: drawOptions(1),
    time,
    network,
    random,
    marks,
    chunkMs: () => 5,
    onSend: () => {},
    onArrival: () => {},
  };
  const wiring: Wiring = new Wiring(parts);
  return { ...parts, wiring };
}

/**
 * Runs the seeds from 1 on until one fails as wanted, and returns this failure.
 *
 * @throws {Error} If none of the first `count` seeds fails as wanted.
 */
export async function findFailure(
  count: number,
  run: (seed: number) => Promise<Pick<SimResult, "failure">>,
  isWanted: (failure: SimFailure) => boolean = () => true,
): Promise<SimFailure> {
  const others: string[] = [];
  for (let seed = 1; seed <= count; seed++) {
    const { failure } = await run(seed);
    if (failure !== undefined && isWanted(failure)) return failure;
    if (failure !== undefined) others.push(failure.message);
  }
  throw new Error(`${count} seeds only failed with: ${others.join("; ")}`);
}

/**
 * Runs the seeds from 1 on until each `wanted` situation has occurred. Returns
 * how often each situation occurred. Every run must pass.
 */
export async function reachMarks(
  count: number,
  wanted: readonly (keyof Coverage)[],
  run: (seed: number) => Promise<SimResult>,
): Promise<Coverage> {
  let marks = noMarks();
  for (let seed = 1; seed <= count; seed++) {
    const result = await run(seed);
    assertEquals(result.failure, undefined, `seed ${seed}`);
    marks = addMarks(marks, result.marks);
    if (wanted.every((mark) => marks[mark] > 0)) return marks;
  }
  const missing = wanted.filter((mark) => marks[mark] === 0);
  throw new Error(`${count} seeds did not reach ${missing.join(", ")}`);
}

/** Asserts that a checker reports a violation with `text` in its message. */
export function assertViolation(work: () => void, text: string): Violation {
  return assertThrows(work, Violation, text);
}
