/** Workers that run in the thread of the test, which can interrupt them. */
import { systemClock } from "../../../src/util/clock.ts";
import type {
  Transport,
  TransportHandler,
} from "../../../src/contracts/transport.ts";
import type { Port, RpcMessage } from "../../../src/workers/rpc_channel.ts";
import type { WorkerThread } from "../../../src/workers/threads.ts";
import {
  serveGroups,
  type WorkerOptions,
} from "../../../src/workers/worker.ts";

type Messages = readonly RpcMessage[];

/**
 * A fake thread. Like a real one, it clones messages and takes time to load,
 * and messages that arrive before then are lost. After it terminates, its host
 * stops in the background.
 */
export class LocalThread<D> implements WorkerThread {
  /** Resolves once the terminated worker's host has stopped. */
  ended: Promise<void> | undefined;
  /** The types of all messages to this thread. */
  readonly received: RpcMessage["type"][] = [];
  readonly #clock = systemClock();
  readonly #listeners = new Map<string, (value: unknown) => void>();
  #receive: (messages: Messages) => void = () => {};
  /** Messages held back while the thread is blocked. */
  #held: Messages[] | undefined;
  #onStopped: () => void = () => {};

  constructor(options: WorkerOptions<D>) {
    const port: Port = {
      post: (messages) => this.#sent(structuredClone(messages)),
      listen: (receive) => this.#receive = receive,
    };
    setTimeout(() => serveGroups(options, port), 5);
  }

  on(name: string, listener: (value: unknown) => void): void {
    this.#listeners.set(name, listener);
  }

  postMessage(messages: Messages): void {
    const copy = structuredClone(messages);
    for (const { type } of messages) this.received.push(type);
    if (this.#held === undefined) this.#deliver(copy);
    else this.#held.push(copy);
  }

  /** Stops the delivery of messages until `unblock`. */
  block(): void {
    this.#held = [];
  }

  unblock(): void {
    const held = this.#held ?? [];
    this.#held = undefined;
    held.forEach((messages) => this.#deliver(messages));
  }

  /** Ends the thread with an error. */
  crash(): void {
    this.#listeners.get("error")?.(new Error("The thread has crashed"));
  }

  terminate(): Promise<void> {
    this.ended ??= new Promise((resolve) => {
      this.#onStopped = resolve;
      const call = { type: "call", id: -1, method: "stop", args: [] } as const;
      this.#deliver([{ ...call, hasSignal: false }]);
    });
    return this.ended;
  }

  #deliver(messages: Messages): void {
    this.#clock.schedule(() => this.#receive(messages));
  }

  #sent(messages: Messages): void {
    if (this.ended === undefined) {
      this.#clock.schedule(() => this.#listeners.get("message")?.(messages));
      return;
    }
    for (const message of messages) {
      if (message.id === -1) this.#onStopped();
      // The thread has ended, so the code under test gets no more calls. Answer
      // them here, so that the host of the thread can stop.
      if (message.type !== "call") continue;
      const { id } = message;
      this.#deliver([{ type: "result", id, value: 0 }]);
    }
  }
}

/** A transport without connections. The test calls its handler. */
export class SilentTransport implements Transport {
  handler: TransportHandler | undefined;
  isClosed = false;

  start(_identity: unknown, handler: TransportHandler): Promise<void> {
    this.handler = handler;
    return Promise.resolve();
  }

  send(): boolean {
    return false;
  }

  sendSnapshot(): Promise<void> {
    return Promise.reject(new Error("There are no connections"));
  }

  close(): Promise<void> {
    this.isClosed = true;
    return Promise.resolve();
  }
}
