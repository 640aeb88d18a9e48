/**
 * Settings that every command line program needs on Deno, Bun and Node.
 *
 * @module
 */
import { type Process, STOP_SIGNALS } from "./signals.ts";

/** Call this once, before the program listens for signals or sends a request. */
export function prepareProcess(process: Process): void {
  // Without this setting, Deno and Bun send requests to localhost through the
  // proxy in `https_proxy`. They disagree on which of the two names wins.
  const { env } = process;
  const exempt = [env.no_proxy, env.NO_PROXY].filter(Boolean).join();
  // Node understands `*` only on its own.
  if (exempt !== "*" || "Deno" in globalThis) {
    env.no_proxy = env.NO_PROXY = `${exempt},localhost,127.0.0.1,::1,[::1]`;
  }

  // As PID 1 in a container, a process ignores signals that it has no listener
  // for. Commands that need to clean up add their own.
  if (process.pid !== 1) return;
  for (const [signal, code] of Object.entries(STOP_SIGNALS)) {
    process.on(signal, () => {
      if (process.listenerCount(signal) === 1) process.exit(code);
    });
  }
}
