/**
 * Handles the shutdown signals SIGINT and SIGTERM.
 *
 * @module
 */

/**
 * The global `process` of Deno, Bun and Node. Importing `node:process` instead
 * would keep the importers from loading on edge runtimes.
 */
export interface Process {
  readonly pid: number;
  readonly env: Record<string, string | undefined>;
  listenerCount(signal: string): number;
  on(signal: string, listener: () => void): unknown;
  off(signal: string, listener: () => void): unknown;
  exit(code: number): never;
}

/** Repeats of a signal within this time count as one request. */
const REPEAT_MS = 1_000;
/** The exit codes with which a shell reports the signals. */
export const STOP_SIGNALS = { SIGINT: 130, SIGTERM: 143 } as const;

type StopSignal = keyof typeof STOP_SIGNALS;

/** @throws {TypeError} If the runtime has no processes. */
export function ownProcess(): Process {
  const process = Reflect.get(globalThis, "process");
  if (typeof process?.on === "function") return process;
  throw new TypeError(
    "Cannot handle signals: the runtime has no global `process`. Use Deno, Bun or Node",
  );
}

/**
 * Calls `listener` each time the process receives the signal. Duplicates count
 * once: when systemd or `timeout` signals a process group, wrappers such as
 * `deno task` forward their copy too.
 *
 * @returns A function that removes the listener.
 */
function onStopSignal(
  signal: StopSignal,
  listener: () => void,
): () => void {
  let lastAt = -Infinity;
  const received = () => {
    const now = performance.now();
    if (now - lastAt < REPEAT_MS) return;
    lastAt = now;
    listener();
  };
  ownProcess().on(signal, received);
  return () => ownProcess().off(signal, received);
}

/**
 * Calls `listener` at the first SIGINT or SIGTERM. A second signal ends the
 * process immediately, with 128 plus the number of the signal as in a shell.
 *
 * @returns A function that removes the listener.
 */
export function onStopRequest(
  listener: (signal: StopSignal) => void,
): () => void {
  let isStopping = false;
  const removers = (["SIGINT", "SIGTERM"] as const).map((signal) =>
    onStopSignal(signal, () => {
      if (isStopping) ownProcess().exit(STOP_SIGNALS[signal]);
      isStopping = true;
      listener(signal);
    })
  );
  return () => removers.forEach((remove) => remove());
}
