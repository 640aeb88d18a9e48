/**
 * Measures the turns of the event loop. It reads `/proc`, because no runtime has
 * an API for the time that a thread waits for a core.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { openSync, readSync } from "node:fs";

/** The longest intervals between two firings of a short timer. */
export interface Turns {
  /** In CPU time of the main thread, which other processes cannot inflate. */
  readonly cpuMs: number;
  /** In wall-clock time, which is what the other members notice. */
  readonly gapMs: number;
  /** The part of that gap in which the thread waited for a core. */
  readonly starvedMs: number;
}

const NO_TURNS: Turns = { cpuMs: 0, gapMs: 0, starvedMs: 0 };

/** Returns a function that reports the turns since its previous call. */
export function measureTurns(periodMs = 5): () => Turns {
  const file = openSync("/proc/thread-self/schedstat", "r");
  const buffer = Buffer.alloc(100);
  const readClocks = (): Turns => {
    const length = readSync(file, buffer, 0, buffer.length, 0);
    const [cpuMs = NaN, starvedMs = NaN] = buffer.toString("latin1", 0, length)
      .split(" ").map((nanoseconds) => Number(nanoseconds) / 1e6);
    return { cpuMs, gapMs: performance.now(), starvedMs };
  };
  let [before, longest] = [readClocks(), NO_TURNS];
  const sample = () => {
    const now = readClocks();
    longest = longerOf(longest, {
      cpuMs: now.cpuMs - before.cpuMs,
      gapMs: now.gapMs - before.gapMs,
      starvedMs: now.starvedMs - before.starvedMs,
    });
    before = now;
  };
  setInterval(sample, periodMs);
  return () => {
    sample();
    const turns = longest;
    longest = NO_TURNS;
    return turns;
  };
}

export function longerOf(a: Turns, b: Turns): Turns {
  const { gapMs, starvedMs } = a.gapMs > b.gapMs ? a : b;
  return { cpuMs: Math.max(a.cpuMs, b.cpuMs), gapMs, starvedMs };
}
