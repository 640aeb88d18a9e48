/**
 * Connects a {@linkcode RpcChannel} to a worker thread. Deno and Bun have the web's
 * `Worker` and the `Worker` of `node:worker_threads`. Node has only the
 * `Worker` of `node:worker_threads`.
 *
 * @module
 */
import { parentPort } from "node:worker_threads";
import { messageOf } from "../contracts/errors.ts";
import type { Port } from "./rpc_channel.ts";

/**
 * A worker thread: `Worker` of `node:worker_threads`, or on Deno and Bun also
 * `Worker` of the web.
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
  // `Worker` of the web passes events. `Worker` of Node passes errors and
  // messages.
  listen("error", (error) => {
    // Otherwise Deno ends the process.
    if (error instanceof Event) error.preventDefault();
    onEnd(isNode ? messageOf(error) : Object(error).message);
  });
  listen(isNode ? "exit" : "close", () => onEnd("it exited"));
  return {
    post: (messages) => thread.postMessage(messages),
    listen: (receive) =>
      listen("message", (value) => {
        const messages = isNode ? value : Object(value).data;
        // See `portToParent`.
        if (messages === null) onEnd("it exited");
        else receive(messages);
      }),
  };
}

/** Returns the port from a worker thread to the thread that started it. */
export function portToParent(): Port {
  const port = parentPort;
  // On Deno, `parentPort` is missing if the thread is a `Worker` of the web. It
  // also needs much more time for messages with many bytes. On Bun, the global
  // events are missing if the thread is a `Worker` of `node:worker_threads`.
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
  // On Deno, the other thread gets no event when this thread exits. So send
  // `null`.
  globalThis.addEventListener("unload", () => post(null));
  return {
    post: (messages) => post(messages),
    listen: (receive) =>
      globalThis.addEventListener("message", (event) => {
        if (event instanceof MessageEvent) receive(event.data);
      }),
  };
}
