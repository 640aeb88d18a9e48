/**
 * Detects clients that close their connection before they get a response.
 *
 * @module
 */
import type { Socket } from "node:net";
import type { Call } from "./store.ts";

/** A client that waits for its response. */
export interface WaitingClient {
  /** Aborts when the client closes its connection, or when the server closes. */
  readonly leaving: AbortSignal;
  /** Stops watching the connection. */
  stop(): void;
}

/** For each server on Bun, the number of clients that are being watched. */
const watched = new Map<object, number>();

/**
 * Watches the connection of a client. The client may also close only its
 * sending side. The server cannot distinguish this from a closed connection
 * before it writes the response.
 *
 * @param closing Aborts when the server closes.
 */
export function watchClient(
  { env, request }: Call,
  closing: AbortSignal,
): WaitingClient {
  const socket = env?.incoming?.socket;
  const controller = new AbortController();
  const abort = () => controller.abort();
  const signals = socket === undefined ? [closing, request.signal] : [closing];
  for (const signal of signals) {
    signal.addEventListener("abort", abort);
    if (signal.aborted) abort();
  }
  const allowHalfOpen = socket && forbidHalfOpen(socket);
  if (socket?.destroyed || socket?.readableEnded) abort();
  socket?.once("end", abort);
  socket?.once("close", abort);
  return {
    leaving: controller.signal,
    stop: () => {
      for (const signal of signals) signal.removeEventListener("abort", abort);
      socket?.off("end", abort);
      socket?.off("close", abort);
      allowHalfOpen?.();
    },
  };
}

/**
 * Forbids half-open connections on a Bun server while a client is watched.
 * Otherwise the server would notice a closed connection only after it has
 * written the response.
 *
 * @returns A function to call when the client is no longer watched.
 */
function forbidHalfOpen(socket: Socket): () => void {
  const server: unknown = Reflect.get(socket, "server");
  if (!("Bun" in globalThis) || typeof server !== "object" || server === null) {
    return () => {};
  }
  const count = (change: 1 | -1) => {
    const clients = (watched.get(server) ?? 0) + change;
    if (clients === 0) watched.delete(server);
    else watched.set(server, clients);
    Reflect.set(server, "httpAllowHalfOpen", clients === 0);
  };
  count(1);
  return () => count(-1);
}
