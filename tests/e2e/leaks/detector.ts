/**
 * Finds the timers, sockets and files that a scenario leaves open. Deno's
 * sanitizers cannot do this: they ignore `node:test`, and the other runtimes have
 * none. Importing this module wraps the global timer functions.
 *
 * @module
 */
import { readdirSync, readlinkSync } from "node:fs";
import process from "node:process";

/** Something that is still open. */
export interface Leak {
  readonly kind: "timer" | "socket" | "file";
  /** The stack that created a timer, or the target of a descriptor. */
  readonly detail: string;
}

/**
 * Runtimes close descriptors in the background. The detector counts polls rather
 * than time, so that a pause of the computer is harmless.
 */
const MAX_POLLS = 200;
const POLL_MS = 5;

const { clearTimeout, setInterval, setTimeout } = globalThis;
/** The pending timers, including those that do not keep the process alive. */
const timers = new Map<unknown, Error>();
/** Keeps a leaked timer from expiring, or from closing a leaked descriptor. */
let isFrozen = false;

function track(set: typeof setTimeout | typeof setInterval) {
  return (
    callback: (...args: unknown[]) => void,
    ms = 0,
    ...args: unknown[]
  ) => {
    const timer = set(() => {
      // A timer without a delay only yields to the event loop.
      if (isFrozen && ms > 0) return;
      if (set === setTimeout) timers.delete(timer);
      callback(...args);
    }, ms);
    timers.set(timer, new Error(`Timer of ${ms} ms`));
    return timer;
  };
}

function clear(timer: ReturnType<typeof setTimeout>): void {
  timers.delete(timer);
  clearTimeout(timer);
}

Object.assign(globalThis, {
  setTimeout: track(setTimeout),
  setInterval: track(setInterval),
  clearTimeout: clear,
  clearInterval: clear,
});

// Deno lazily opens a pair of sockets for signal handling, and keeps it. This makes
// it do so before the first scenario.
const ignore = () => {};
process.on("SIGUSR2", ignore).off("SIGUSR2", ignore);

function listDescriptors(): string[] {
  return readdirSync("/proc/self/fd").flatMap((descriptor) => {
    try {
      return [readlinkSync(`/proc/self/fd/${descriptor}`)];
    } catch {
      // Already closed, such as the descriptor that `readdirSync` used.
      return [];
    }
  });
}

/**
 * Runs a scenario and returns what it leaves open.
 *
 * @param directory Other files are ignored, because runtimes open theirs lazily.
 */
export async function findLeaks(
  directory: string,
  scenario: () => Promise<void>,
): Promise<Leak[]> {
  const before = new Set(listDescriptors());
  const list = (): Leak[] => [
    ...[...timers.values()].map(({ stack }): Leak => ({
      kind: "timer",
      detail: `${stack}`,
    })),
    ...listDescriptors().flatMap((detail): Leak[] => {
      if (before.has(detail)) return [];
      if (detail.startsWith("socket:")) return [{ kind: "socket", detail }];
      return detail.startsWith(directory) ? [{ kind: "file", detail }] : [];
    }),
  ];
  timers.clear();
  await scenario();
  isFrozen = true;
  for (let poll = 0; poll < MAX_POLLS; poll++) {
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    if (list().length === 0) break;
  }
  isFrozen = false;
  return list();
}
