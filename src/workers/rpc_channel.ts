/**
 * Calls between two threads. Each end of a {@linkcode RpcChannel} has an object
 * whose methods the other end can call. Arguments and results are copied by
 * structured clone.
 *
 * @module
 */
import { addOnAbort, removeOnAbort, unlessAborted } from "../util/aborts.ts";
import {
  type ErrorData,
  fromErrorData,
  isRaftError,
  messageOf,
  type RaftError,
  toErrorData,
} from "../contracts/errors.ts";
import { deepCopy } from "../codec/deep_copy.ts";
import { copyBytes } from "../util/bytes.ts";
import type { Clock } from "../util/clock.ts";
import { isInstance, isPlainObject } from "../util/realm.ts";
import { Sources } from "./sources.ts";

/** Carries messages to another thread and back. */
export interface Port {
  /** Sends a copy of the messages. Throws if they cannot be copied. */
  post(messages: readonly RpcMessage[]): void;
  /** Calls `receive` with the messages from the other thread. */
  listen(receive: (messages: readonly RpcMessage[]) => void): void;
}

/** The first argument of each method that the other thread calls. */
export interface ThreadCall {
  /** Aborts when the caller gives up. `undefined` if it passed no signal. */
  readonly signal: AbortSignal | undefined;
  /** Sends a value to `onNotice` of the caller. */
  readonly notify: (value: unknown) => void;
}

export interface CallOptions {
  /** Propagated to the remote method. The call still waits for its response. */
  readonly signal?: AbortSignal | undefined;
  /** Called with the values that the other thread passes to `notify`. */
  readonly onNotice?: ((value: never) => void) | undefined;
}

/** An error in a form that survives structured clone. */
type ClonedError =
  | ErrorData & {
    readonly type: "raft";
    readonly causedBy: ClonedError | undefined;
  }
  | {
    readonly type: "other";
    readonly message: string;
    readonly cause: unknown;
  };

/** A message between two threads. `id` is the number of a call. */
export type RpcMessage =
  | {
    readonly type: "call";
    readonly id: number;
    readonly method: string;
    readonly args: readonly unknown[];
    readonly hasSignal: boolean;
  }
  | { readonly type: "abort"; readonly id: number }
  | { readonly type: "notice"; readonly id: number; readonly value: unknown }
  | { readonly type: "result"; readonly id: number; readonly value: unknown }
  | {
    readonly type: "error";
    readonly id: number;
    readonly error: ClonedError;
  };

/** A call whose result has not arrived yet. */
interface Pending {
  resolve(value: unknown): void;
  readonly reject: (error: unknown) => void;
  notice(value: unknown): void;
  readonly signal: AbortSignal | undefined;
  readonly onAbort: () => void;
}

/** One end of the connection between two threads. */
export class RpcChannel {
  /** Data for the other thread, see {@linkcode RpcChannel.read}. */
  readonly sources: Sources = new Sources();
  readonly #port: Port;
  readonly #clock: Pick<Clock, "schedule">;
  readonly #served: object;
  /** Outgoing calls, by id. */
  readonly #pending = new Map<number, Pending>();
  /** Abort controllers of incoming calls, by id. */
  readonly #aborts = new Map<number, AbortController>();
  /** Messages to be flushed at the end of the current macrotask. */
  #outgoing: RpcMessage[] = [];
  /** True once the other thread listens. Messages are queued until then. */
  #isOpen: boolean;
  #lastId = 0;
  #closedBy: RaftError | null = null;

  /**
   * @param served The other thread can call the methods of this object. Their
   * first argument is a {@linkcode ThreadCall}.
   * @param options `isOpen` is true if the other thread already listens.
   * Otherwise, messages to the other thread wait until its first message
   * arrives.
   */
  constructor(
    port: Port,
    clock: Pick<Clock, "schedule">,
    served: object,
    { isOpen }: { readonly isOpen: boolean },
  ) {
    this.#port = port;
    this.#clock = clock;
    this.#served = served;
    this.#isOpen = isOpen;
    port.listen((messages) => {
      if (!this.#isOpen) this.#flushLater();
      this.#isOpen = true;
      for (const message of messages) this.#receive(message);
    });
  }

  /** True after the first message of the other thread. */
  get isOpen(): boolean {
    return this.#isOpen;
  }

  /** The error with which the channel was closed, or `null`. */
  get closedBy(): RaftError | null {
    return this.#closedBy;
  }

  /**
   * Calls a method of the other thread. The arguments must not change until the
   * end of the current macrotask, see {@linkcode copyArguments}.
   *
   * @throws {TypeError} If an argument cannot be copied.
   */
  call<T>(
    method: string,
    args: readonly unknown[] = [],
    { onNotice, signal }: CallOptions = {},
  ): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      if (this.#closedBy !== null) throw this.#closedBy;
      if (signal?.aborted === true) throw signal.reason;
      const id = ++this.#lastId;
      const onAbort = () => this.#send({ type: "abort", id });
      if (signal !== undefined) addOnAbort(signal, onAbort);
      const notice = onNotice ?? (() => {});
      this.#pending.set(id, { resolve, reject, notice, signal, onAbort });
      const hasSignal = signal !== undefined;
      this.#send({ type: "call", id, method, args, hasSignal });
    });
  }

  /**
   * Yields data from `sources` of the other thread, then releases it there. If
   * the signal aborts, releases it at once and throws the signal's reason.
   */
  async *read<Chunk = Uint8Array>(
    source: number,
    { fromOffset, signal }: {
      readonly fromOffset?: number | undefined;
      readonly signal?: AbortSignal;
    } = {},
  ): AsyncGenerator<Chunk, void, undefined> {
    const release = () => this.release(source);
    if (signal !== undefined) addOnAbort(signal, release);
    try {
      for (;;) {
        const next = this.call<Chunk | null>("next", [source, fromOffset]);
        const chunk = await (signal ? unlessAborted(next, signal) : next);
        if (chunk === null) return;
        yield chunk;
      }
    } finally {
      if (signal !== undefined) removeOnAbort(signal, release);
      release();
    }
  }

  /** Releases data in `sources` of the other thread. */
  release(source: number): void {
    this.call("release", [source]).catch(() => {});
  }

  /** Rejects all pending and future calls to the other thread. */
  close(error: RaftError): void {
    this.#closedBy ??= error;
    for (const id of [...this.#pending.keys()]) {
      this.#take(id)?.reject(this.#closedBy);
    }
  }

  #receive(message: RpcMessage): void {
    switch (message.type) {
      case "call":
        void this.#serve(message);
        return;
      case "abort":
        return this.#aborts.get(message.id)?.abort();
      case "notice":
        return this.#pending.get(message.id)?.notice(message.value);
      case "result":
        return this.#take(message.id)?.resolve(message.value);
      case "error":
        return this.#take(message.id)?.reject(unpack(message.error));
    }
  }

  async #serve(
    { args, hasSignal, id, method }: RpcMessage & { readonly type: "call" },
  ): Promise<void> {
    const abort = hasSignal ? new AbortController() : undefined;
    if (abort !== undefined) this.#aborts.set(id, abort);
    const context: ThreadCall = {
      signal: abort?.signal,
      notify: (value) => this.#send({ type: "notice", id, value }),
    };
    const [target, given] = method in this.sources
      ? [this.sources, args]
      : [this.#served, [context, ...args]];
    try {
      const called = Reflect.get(target, method);
      const value = await Reflect.apply(called, target, given);
      this.#send({ type: "result", id, value });
    } catch (error) {
      this.#send({ type: "error", id, error: pack(error) });
    } finally {
      this.#aborts.delete(id);
    }
  }

  #take(id: number): Pending | undefined {
    const pending = this.#pending.get(id);
    if (pending === undefined) return undefined;
    this.#pending.delete(id);
    const { onAbort, signal } = pending;
    if (signal !== undefined) removeOnAbort(signal, onAbort);
    return pending;
  }

  #send(message: RpcMessage): void {
    if (this.#closedBy !== null) return;
    this.#outgoing.push(message);
    if (this.#isOpen && this.#outgoing.length === 1) this.#flushLater();
  }

  #flushLater(): void {
    this.#clock.schedule(() => {
      if (this.#closedBy !== null) return;
      const messages = this.#outgoing;
      this.#outgoing = [];
      try {
        this.#port.post(messages);
      } catch {
        // At least one message cannot be copied. Send the others.
        for (const message of messages) this.#sendAlone(message);
      }
    });
  }

  #sendAlone(message: RpcMessage): void {
    const { id, type } = message;
    try {
      this.#port.post([message]);
    } catch (cause) {
      const error = uncopyable(cause);
      if (type === "call") this.#take(id)?.reject(error);
      else if (type !== "result") {
        this.#port.post([withPlainCauses(message) as RpcMessage]);
      } else this.#port.post([{ type: "error", id, error: pack(error) }]);
    }
  }
}

/**
 * Copies the arguments of a call, so that the caller may change the originals
 * immediately. For plain data, this is much faster than structured clone, which
 * would also copy the whole buffer behind a short `Uint8Array`.
 *
 * @throws {TypeError} If an instance of a class cannot be copied.
 */
export function copyArguments(args: readonly unknown[]): readonly unknown[] {
  return deepCopy(args, copyBytes, clone) as unknown[];
}

/**
 * Copies a value by structured clone. Unlike {@linkcode copyArguments}, this
 * keeps shared memory shared.
 *
 * @throws {TypeError} If the value cannot be copied.
 */
export function clone<T>(value: T): T {
  try {
    return structuredClone(value);
  } catch (cause) {
    throw uncopyable(cause);
  }
}

/**
 * Replaces each `cause` by an error with the same message, because an application
 * can throw values that cannot be copied.
 */
function withPlainCauses(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(withPlainCauses);
  if (!isPlainObject(value)) return value;
  return Object.fromEntries(
    Object.entries(value).map(([name, part]) => [
      name,
      name === "cause" && part !== undefined
        ? new Error(messageOf(part))
        : withPlainCauses(part),
    ]),
  );
}

function uncopyable(cause: unknown): TypeError {
  return new TypeError(
    `Cannot copy a value to another thread: ${messageOf(cause)}`,
  );
}

/**
 * Converts an error to plain data. Structured clone would copy only the message
 * of a custom error, and not even the message if it is a getter.
 */
function pack(error: unknown): ClonedError {
  if (!isRaftError(error)) {
    const message = messageOf(error);
    // The copy of a DOMException has a message that `unpack` cannot change.
    const cause = error instanceof DOMException ? new Error(message) : error;
    return { type: "other", message, cause };
  }
  const causedBy = error.cause === undefined ? undefined : pack(error.cause);
  return { type: "raft", ...toErrorData(error), causedBy };
}

function unpack(sent: ClonedError): unknown {
  if (sent.type === "other") {
    if (isInstance(sent.cause, Error)) sent.cause.message = sent.message;
    return sent.cause;
  }
  return fromErrorData(sent, sent.causedBy && unpack(sent.causedBy));
}
