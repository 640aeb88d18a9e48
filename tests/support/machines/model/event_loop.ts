/**
 * Replaces the event loop, the clocks and the entropy of this process, so that a
 * run depends only on its seed, and waiting costs nothing. Import it before the
 * library, which saves the timers on import.
 *
 * This *host time* drives elections and deadlines. The machines have the test
 * cluster's clock.
 *
 * @module
 */
import process from "node:process";
import { setImmediate } from "node:timers";
// Deno replaces `MessageChannel` when it loads this, as any CommonJS file makes it do.
import "node:worker_threads";
import { seededRandom } from "../../../../src/util/random.ts";
import { ManualClock } from "../../host/manual_clock.ts";

/** A busy loop must not keep the timers from firing. */
const TURN_MS = 1 / 64;
/** Timers fire up to this much late, which saves most polls of the cluster. */
const RESOLUTION_MS = 25;
const LIFETIME_MS = 3_600_000;

let clock = new ManualClock();
let random = seededRandom(0);
let ready: (() => void)[] = [];
let turn = 0;

function schedule(callback: () => void): void {
  ready.push(callback);
}

function setTimer(callback: () => void, ms = 0): () => void {
  const owner = clock;
  const at = Math.ceil((clock.now() + ms) / RESOLUTION_MS) * RESOLUTION_MS;
  const id = clock.setTimer(callback, ms > 0 ? at - clock.now() : 0);
  return () => owner.clearTimer(id);
}

Object.assign(globalThis, {
  setImmediate: schedule,
  setTimeout: setTimer,
  clearTimeout: (cancel?: () => void) => cancel?.(),
  MessageChannel: class {
    port1 = { onmessage() {}, close() {} };
    port2 = { postMessage: () => schedule(() => this.port1.onmessage()) };
  },
});
performance.now = () => clock.now();
Date.now = () => Math.floor(clock.wallNow());
Math.random = () => random();
Object.assign(crypto, {
  getRandomValues(array: Uint32Array) {
    for (const at of array.keys()) array[at] = random() * 2 ** 32;
    return array;
  },
  randomUUID: () =>
    "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx"
      .replace(/x/g, () => Math.floor(random() * 16).toString(16)),
});

/** Runs a new event loop until `main` ends. */
export async function runLoop(
  seed: number,
  main: () => Promise<void>,
): Promise<void> {
  [clock, random, ready] = [new ManualClock(), seededRandom(seed), []];
  let isRunning = true;
  const result = main().finally(() => isRunning = false);
  result.catch(() => {});
  for (; isRunning; turn++) {
    // From a microtask, this waits until no other one is left.
    await new Promise((resolve) => process.nextTick(resolve));
    clock.skip(TURN_MS);
    if (clock.fireNext(clock.now())) continue;
    if (ready.length > 0) ready.shift()?.();
    else if (isRunning && !clock.fireNext(LIFETIME_MS)) {
      throw new Error("The run hangs");
    }
  }
  await new Promise((resolve) => setImmediate(resolve));
  await result;
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimer(resolve, ms));
}

export async function skipTurns(count: number): Promise<void> {
  while (count-- > 0) await new Promise<void>(schedule);
}

/** Blocks the event loop, and returns the number of the current turn. */
export function compute(ms: number): number {
  clock.skip(ms);
  return turn;
}

/** Returns false if `condition` is still false after half a minute. */
export async function eventually(condition: () => boolean): Promise<boolean> {
  const deadline = clock.now() + 30_000;
  while (!condition() && clock.now() < deadline) await sleep(50);
  return condition();
}
