/**
 * Settings that every command line program needs on Deno, Bun and Node.
 *
 * @module
 */
import { type Process, STOP_SIGNALS } from "./signals.ts";

/** Call this once, before the program listens for signals or sends a request. */
export function prepareProcess(process: Process): void {
  // Without this setting, Deno and Bun send requests to localhost through the
  // proxy in `http_proxy`.
  const exempt = process.env.no_proxy ?? process.env.NO_PROXY ?? "";
  process.env.no_proxy = `${exempt},localhost,127.0.0.1,::1`;

  // As PID 1 in a container, a process ignores signals that it has no listener
  // for. Commands that need to clean up add their own.
  if (process.pid !== 1) return;
  for (const [signal, code] of Object.entries(STOP_SIGNALS)) {
    process.on(signal, () => {
      if (process.listenerCount(signal) === 1) process.exit(code);
    });
  }
}
