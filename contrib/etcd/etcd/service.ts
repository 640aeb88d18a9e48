/**
 * The method interface that gRPC and the JSON gateway share.
 *
 * @module
 */
import type { Message, MessageName, Reply } from "./messages.ts";

/** A wire format for messages. */
export interface Format<D> {
  /** Throws an `EtcdError` if the data is not a valid message. */
  decode<N extends MessageName>(name: N, data: D): Message<N>;
  encode<N extends MessageName>(name: N, message: Reply<N>): D;
  /** Merges partial messages with disjoint fields or list items. */
  join(parts: readonly D[]): D;
}

/** The client of a unary call. */
export interface Caller {
  /**
   * Aborts when the client cancels. Access it only in long calls, because
   * creating a signal costs more than a short call.
   */
  readonly signal: AbortSignal;
}

/** A method with one request and one response. */
export interface UnaryMethod {
  readonly type: "unary";
  /** Whether clients can call the method without a token. */
  readonly isOpen?: boolean | undefined;
  /** Whether the method needs the administrator's token, if there is one. */
  readonly needsAdmin?: boolean | undefined;
  respond<D>(format: Format<D>, request: D, caller: Caller): Promise<D>;
}

/** A method with any number of requests and responses. */
export interface StreamMethod {
  readonly type: "stream";
  readonly isOpen?: undefined;
  /** Whether the method needs the administrator's token, if there is one. */
  readonly needsAdmin?: boolean | undefined;
  open<D>(format: Format<D>, client: Client<D>): Receiver<D>;
}

/** The client of a stream. */
export interface Client<A> {
  /**
   * Resolves when the client can receive the next response or has disconnected.
   */
  send(response: A): Promise<void>;
  /** Ends the stream, with an error if there is one. */
  end(error?: unknown): void;
}

/** Receives the requests of a stream. */
export interface Receiver<Q> {
  /**
   * Handles a request. The server reads the next request when the promise has
   * resolved.
   */
  receive(request: Q): Promise<void>;
  /** Called when the client half-closes. It may still await responses. */
  requestsEnded(): void;
  /**
   * Called before the server ends a stream that the client may resume
   * elsewhere. Responses that are sent during the call still reach the client.
   */
  interrupt?(): void;
  /** Called when the client has disconnected. */
  close(): void;
}

export type Method = UnaryMethod | StreamMethod;

/** Returns a method that needs the administrator's token, if there is one. */
export function forAdmins(method: Method): Method {
  return { ...method, needsAdmin: true };
}

/** Yields to the event loop. */
export function pause(): Promise<void> {
  // Use a timer, because Deno does not poll sockets between `setImmediate`
  // calls.
  return new Promise((resolve) => setTimeout(resolve, 0));
}

/** A work budget per turn of the event loop, shared by all clients. */
export class Turns {
  readonly #most: number;
  #done = 0;
  #next: Promise<void> | undefined;

  constructor(most: number) {
    this.#most = most;
  }

  /** Waits for a turn with budget left, and charges `steps` to it. */
  async take(steps: number): Promise<void> {
    while (this.#done >= this.#most) {
      this.#next ??= pause().then(() => {
        this.#done = 0;
        this.#next = undefined;
      });
      await this.#next;
    }
    this.#done += steps;
  }
}

export function unary<Q extends MessageName, A extends MessageName>(
  request: Q,
  response: A,
  handle: (
    request: Message<Q>,
    caller: Caller,
  ) => Promise<Reply<A>> | Reply<A>,
): UnaryMethod {
  return {
    type: "unary",
    async respond(format, data, caller) {
      const message = format.decode(request, data);
      return format.encode(response, await handle(message, caller));
    },
  };
}

/** Creates a bidirectional streaming method. */
export function stream<Q extends MessageName, A extends MessageName>(
  request: Q,
  response: A,
  open: (client: Client<Reply<A>>) => Receiver<Message<Q>>,
): StreamMethod {
  return {
    type: "stream",
    open(format, client) {
      const receiver = open({
        send: (message) => client.send(format.encode(response, message)),
        end: (error) => client.end(error),
      });
      return {
        receive: async (data) => {
          await receiver.receive(format.decode(request, data));
        },
        requestsEnded: () => receiver.requestsEnded(),
        interrupt: () => receiver.interrupt?.(),
        close: () => receiver.close(),
      };
    },
  };
}
