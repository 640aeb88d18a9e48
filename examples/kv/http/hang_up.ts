/**
 * Detects clients that close their connection before they get a response.
 *
 * @module
 */
import type { Call } from "./store.ts";

/** A client that waits for its response. */
export interface WaitingClient {
  /** Aborts when the client closes its connection, or when the server closes. */
  readonly leaving: AbortSignal;
  /** Stops watching the connection. */
  stop(): void;
}

/**
 * Watches the connection of a client.
 *
 * @param closing Aborts when the server closes.
 */
export function watchClient(
  { request }: Call,
  closing: AbortSignal,
): WaitingClient {
  const controller = new AbortController();
  const abort = () => controller.abort();
  const signals = [closing, request.signal];
  for (const signal of signals) {
    signal.addEventListener("abort", abort);
    if (signal.aborted) abort();
  }
  return {
    leaving: controller.signal,
    stop: () => {
      for (const signal of signals) signal.removeEventListener("abort", abort);
    },
  };
}
