/**
 * Interrupts synchronous code with the timeout of `node:vm`.
 *
 * An interruption can hit any line, and skips `catch` and `finally` blocks. So
 * the work may change only objects that its caller then discards, and the shared
 * state that is reset here.
 *
 * @module
 */
import { resetCbor } from "../../../codec/cbor.ts";

/**
 * Runs `work` for at most `limitMs` on the wall clock. Returns the CPU time in
 * milliseconds that it has used if it was interrupted, and otherwise nothing.
 */
export type Watchdog = (work: () => void, limitMs: number) => number | void;

interface CpuUsage {
  readonly user: number;
  readonly system: number;
}

interface Vm {
  createContext(globals: object): object;
  Script: new (code: string) => {
    runInContext(context: object, options: { timeout: number }): void;
  };
}

const { navigator, process } = globalThis as {
  readonly navigator?: { readonly userAgent?: string };
  readonly process?: {
    readonly versions?: { readonly node?: string };
    getBuiltinModule?(id: "node:vm"): Vm;
    cpuUsage(): CpuUsage;
    threadCpuUsage?(): CpuUsage;
  };
};

/** True on Deno, Bun and Node. workerd only imitates Node. */
export const EXPECTS_WATCHDOG: boolean =
  process?.versions?.node !== undefined &&
  navigator?.userAgent !== "Cloudflare-Workers";

const IS_DENO = "Deno" in globalThis;

/** Reading the CPU time costs more than a small call, so a reading is reused. */
const READING_MS = 5;
/** See {@linkcode awaitInterruption}. */
const MAX_MARGIN_MS = 100;
const MAX_OVERDUE_MS = 1_000;
/** Test clusters replace the global method. */
const now = performance.now.bind(performance);

let created: Watchdog | null | undefined;

/** Returns `null` if the runtime cannot interrupt code. */
export function getWatchdog(): Watchdog | null {
  if (created !== undefined) return created;
  // A static import would keep bundles from loading in other runtimes.
  const vm = EXPECTS_WATCHDOG ? process?.getBuiltinModule?.("node:vm") : null;
  return created = vm ? createWatchdog(vm) : null;
}

function createWatchdog(vm: Vm): Watchdog {
  let job: (() => void) | undefined;
  const context = vm.createContext({ enter: () => job?.() });
  const script = new vm.Script("enter()");
  let start = { at: -Infinity, ...readCpu() };
  return (work, limitMs) => {
    // A call from inside a handler is part of that handler.
    if (job !== undefined) return work();
    const startedAt = now();
    if (startedAt - start.at > READING_MS) start = { at: now(), ...readCpu() };
    let end: { readonly error?: unknown } | undefined;
    job = () => {
      try {
        work();
        end = {};
      } catch (error) {
        end = { error };
      }
      if (IS_DENO) awaitInterruption(startedAt, limitMs);
    };
    try {
      script.runInContext(context, { timeout: Math.ceil(limitMs) });
    } catch (error) {
      if (Object(error).code !== "ERR_SCRIPT_EXECUTION_TIMEOUT") throw error;
    } finally {
      job = undefined;
    }
    // The work may have ended before the interruption.
    if (end !== undefined && "error" in end) throw end.error;
    if (end !== undefined) return;
    resetCbor();
    // Both are upper bounds: one includes other threads, the other can be coarse.
    const { processMs, threadMs } = readCpu();
    return Math.min(processMs - start.processMs, threadMs - start.threadMs);
  };
}

/**
 * Deno does not wait for its watchdog thread, so an interruption that is on its
 * way when the work ends would hit the caller and end the process. Work that ends
 * near its limit, or after a pause of the process, therefore waits to be hit.
 */
function awaitInterruption(startedAt: number, limitMs: number): void {
  const endedAt = now();
  const marginMs = Math.min(limitMs / 2, MAX_MARGIN_MS);
  if (endedAt < startedAt + limitMs - marginMs) return;
  // If Deno's thread pool is busy, the watchdog may not even have started.
  while (now() < endedAt + marginMs + MAX_OVERDUE_MS);
}

let recent = { at: -Infinity, cpuMs: 0 };

/**
 * Returns the CPU time of the process as of a few milliseconds ago, or `at` itself
 * if the runtime does not measure it.
 *
 * @param at The current `performance.now()`.
 */
export function readRecentCpuMs(at: number): number {
  if (!EXPECTS_WATCHDOG) return at;
  if (Math.abs(at - recent.at) > READING_MS) {
    recent = { at, cpuMs: toMs(process?.cpuUsage()) };
  }
  return recent.cpuMs;
}

function toMs({ system = 0, user = 0 } = {}): number {
  return (system + user) / 1_000;
}

function readCpu(): { processMs: number; threadMs: number } {
  const usage = process?.cpuUsage();
  const threadMs = toMs(process?.threadCpuUsage?.() ?? usage);
  return { processMs: toMs(usage), threadMs };
}
