/**
 * Connects a {@linkcode RpcChannel} to a worker thread. All runtimes have
 * `node:worker_threads`; Deno and Bun also have Web Workers.
 *
 * @module
 */
import { parentPort } from "node:worker_threads";
import { messageOf } from "../contracts/errors.ts";
import type { Port } from "./rpc_channel.ts";

/**
 * A `Worker` from `node:worker_threads`, or a Web Worker on Deno and Bun.
 *
 * @internal
 */
export interface WorkerThread {
  /** Sends a message to the thread. */
  postMessage(message: unknown): void;
  /** Stops the thread. */
  terminate(): unknown;
}

/**
 * Returns the port to a thread.
 *
 * @param onEnd Called if the thread ends or fails, with the reason.
 */
export function portToThread(
  thread: WorkerThread,
  onEnd: (reason: string) => void,
): Port {
  const isNode = typeof Reflect.get(thread, "on") === "function";
  const add = Reflect.get(thread, isNode ? "on" : "addEventListener");
  const listen = (name: string, listener: (value: unknown) => void) =>
    Reflect.apply(add, thread, [name, listener]);
  // Web Workers wrap errors and messages in events; Node's pass them directly.
  listen("error", (error) => {
    // Otherwise Deno ends the process.
    if (error instanceof Event) error.preventDefault();
    onEnd(isNode ? messageOf(error) : (error as ErrorEvent).message);
  });
  listen(isNode ? "exit" : "close", () => onEnd("it exited"));
  return {
    post: (messages) => thread.postMessage(messages),
    listen: (receive) =>
      listen("message", (value) => {
        const messages = isNode ? value : (value as MessageEvent).data;
        // See `portToParent`.
        if (messages === null) onEnd("it exited");
        else receive(messages);
      }),
  };
}

/** Returns the port from a worker thread to the thread that started it. */
export function portToParent(): Port {
  const port = parentPort;
  // On Deno, `parentPort` is missing in Web Workers, and is much slower for
  // large messages. On Bun, `node:worker_threads` workers have no global
  // events.
  if (port !== null && !("Deno" in globalThis)) {
    return {
      post: (messages) => port.postMessage(messages),
      listen: (receive) => port.on("message", receive),
    };
  }
  const post: unknown = Reflect.get(globalThis, "postMessage");
  if (typeof post !== "function") {
    throw new TypeError(
      "Cannot run groups: this is not a worker thread. Call runWorker() only in the file that the worker loads",
    );
  }
  // Deno gives the parent no exit event, so signal the exit with `null`.
  globalThis.addEventListener("unload", () => post(null));
  return {
    post: (messages) => post(messages),
    listen: (receive) =>
      globalThis.addEventListener("message", (event) => {
        if (event instanceof MessageEvent) receive(event.data);
      }),
  };
}
