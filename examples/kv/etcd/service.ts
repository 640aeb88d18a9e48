/**
 * Methods of the API, which gRPC and the JSON gateway call in the same way.
 *
 * @module
 */
import type { Message, MessageName, Reply } from "./messages.ts";

/** Converts messages to the data of a protocol, and back. */
export interface Format<D> {
  /** Throws an `EtcdError` if the data is not a valid message. */
  decode<N extends MessageName>(name: N, data: D): Message<N>;
  encode<N extends MessageName>(name: N, message: Reply<N>): D;
  /** Joins the parts of a message. Each part has other fields or list items. */
  join(parts: readonly D[]): D;
}

/** The client of a unary call. */
export interface Caller {
  /**
   * Aborts when the client no longer waits. Read it only if the call takes long,
   * because creating a signal costs more than a short call.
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
  /**
   * Called when the client sends no more requests. It may still wait for
   * responses.
   */
  requestsEnded(): void;
  /**
   * Called before the server ends a stream that the client may continue
   * elsewhere. Responses that are sent during the call still reach the client.
   */
  interrupt?(): void;
  /** Called when the client has disconnected. */
  close(): void;
}

/** A method of the API. */
export type Method = UnaryMethod | StreamMethod;

/** Returns a method that needs the administrator's token, if there is one. */
export function forAdmins(method: Method): Method {
  return { ...method, needsAdmin: true };
}

/** Gives sockets and timers a turn. */
export function pause(): Promise<void> {
  // `setImmediate` is not enough, because Deno then reads no sockets.
  return new Promise((resolve) => setTimeout(resolve, 0));
}

/** Limits the work of all clients between two turns of the event loop. */
export class Turns {
  readonly #most: number;
  #done = 0;
  #next: Promise<void> | undefined;

  /** Creates a limit of `most` steps per turn. */
  constructor(most: number) {
    this.#most = most;
  }

  /** Waits until a client may do this number of steps. */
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

/** Creates a method with one request and one response. */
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

/** Creates a method with a stream in each direction. */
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
