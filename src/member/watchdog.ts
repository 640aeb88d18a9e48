/**
 * Kills the process if a handler never returns. JavaScript cannot be interrupted
 * safely, but a member can always crash safely.
 *
 * @module
 */
import { messageOf } from "../contracts/errors.ts";
import { isInspectorOpen } from "../util/inspector.ts";
import type { Log } from "../util/log.ts";
import {
  createCallSlot,
  getCallSlots,
  onceWatchable,
} from "../util/running_call.ts";

/**
 * The built-in modules are loaded through `process`, so that a bundle needs no
 * `node:` import.
 */
interface Builtins {
  getBuiltinModule(id: "node:timers"): {
    setInterval(callback: () => void, ms: number): { unref(): void };
  };
  getBuiltinModule(id: "node:worker_threads"): {
    Worker: new (source: string, options: object) => {
      on(event: "error", listener: (error: unknown) => void): { unref(): void };
      postMessage(value: unknown): void;
    };
  };
}

export const MAX_BUSY_MS = 5_000;
const TICK_MS = 250;
const UPDATE_MS = 1_000;

/**
 * The thread's source, as a string so that bundles need no second file.
 *
 * Each tick charges the running calls with the CPU time of the process, up to the
 * tick's length. A pause therefore costs nothing, and other threads cannot make
 * time pass faster. The first tick is free, since the call began during it.
 */
const SOURCE = `
const { write } = require("node:fs");
const process = require("node:process");
const { parentPort } = require("node:worker_threads");

let slots = [];
parentPort.on("message", (update) => slots = update);

let lastCpuMs = 0;
function tick() {
  const { system, user } = process.cpuUsage();
  const cpuMs = Math.floor((system + user) / 1000);
  const chargeMs = Math.min(cpuMs - lastCpuMs, ${TICK_MS});
  lastCpuMs = cpuMs;
  for (const { busyMs, name } of slots) {
    const before = Atomics.load(busyMs, 0);
    if (before === 0) continue;
    if (before + chargeMs > ${MAX_BUSY_MS + TICK_MS}) return exit(name);
    Atomics.compareExchange(busyMs, 0, before, before + chargeMs);
  }
  setTimeout(tick, ${TICK_MS});
}
tick();

function exit(codes) {
  const [name] = String.fromCharCode(...codes).split("\\0");
  const kill = () => process.kill(process.pid, "SIGKILL");
  const line = new TextEncoder().encode(new Date().toISOString() +
    " balsa error: the watchdog is killing this process: " + name +
    " has not returned after ${MAX_BUSY_MS / 1_000} s of CPU time." +
    " Look for an endless loop or a slow regular expression\\n");
  // Standard error may be a full pipe, on which Deno's node:fs would block.
  setTimeout(kill, 1000);
  if (globalThis.Deno) Deno.stderr.write(line).then(kill, kill);
  else write(2, line, kill);
}`;

/**
 * Watches this thread and those of its `WorkerHost`s, once one of them has a
 * machine from `defineMachine`. Later calls do nothing.
 */
export function startWatchdog(log: Log): void {
  onceWatchable(() => startThread(log));
}

function startThread(log: Log): void {
  const slots = getCallSlots();
  if (slots.own !== undefined) return;
  const warn = (error: unknown) =>
    log.write(
      "warn",
      "watchdog",
      `${log.subject} runs without a watchdog, so an endless handler would freeze it: ${
        messageOf(error)
      }`,
    );
  try {
    slots.own = createCallSlot();
    const process: Builtins = Reflect.get(globalThis, "process");
    const { Worker } = process.getBuiltinModule("node:worker_threads");
    const { setInterval } = process.getBuiltinModule("node:timers");
    // Inherited flags would load the application's preloaded modules again.
    const thread = new Worker(SOURCE, { eval: true, env: {}, execArgv: [] });
    thread.on("error", warn).unref();
    let posted: unknown[] = [];
    const update = () => {
      // An inspector can open at any time, and only this thread can detect it.
      const watched = isInspectorOpen() ? [] : [slots.own, ...slots.workers];
      const hasChanged = watched.length !== posted.length ||
        watched.some((slot) => !posted.includes(slot));
      if (hasChanged) thread.postMessage(watched);
      posted = watched;
    };
    update();
    setInterval(update, UPDATE_MS).unref();
  } catch (error) {
    warn(error);
  }
}
