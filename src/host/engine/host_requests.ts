/**
 * Requests between hosts. Unlike the messages of Raft, they need no member on
 * either side, so a host without data can use them to find its group.
 *
 * @module
 */
import type { GroupId } from "../../core/types.ts";
import { MAX_HOST_MESSAGE_BYTES } from "../../codec/schema.ts";
import { messageOf, RaftError } from "../../contracts/errors.ts";
import type { Envelope, HostMessage } from "../../contracts/transport.ts";
import { clip } from "../../util/clip.ts";
import type { Clock } from "../../util/clock.ts";
import { formatExcess } from "../../util/format_bytes.ts";
import { uniqueInteger } from "../../util/random.ts";
import { within } from "../../util/timers.ts";
import type { PeerConnections } from "./peer_connections.ts";

/** Maximum number of requests that a host handles at the same time (H126). */
const MAX_HANDLED = 256;
/** An error is truncated to this length before it is sent to another host. */
const MAX_ERROR_LENGTH = 2_000;

/**
 * Handles a request from another host, and returns the response.
 *
 * @param data The data of the request. Validate it: the other host may run
 * another release.
 * @param from The address of the other host.
 */
export type Responder = (data: unknown, from: string) => unknown;

/** The receiver and the limits of a request. */
export interface RequestTarget {
  readonly address: string;
  /** A `WorkerHost` passes the request and the response to this group's thread. */
  readonly group: GroupId;
  readonly timeoutMs: number;
  readonly signal: AbortSignal | undefined;
}

/** A request that waits for its response. */
interface Sent extends PromiseWithResolvers<unknown> {
  readonly address: string;
}

/** Sends the requests of a host, and responds to requests from other hosts. */
export class HostRequests {
  /** The address of this host. */
  readonly address: string;
  readonly #clock: Clock;
  readonly #connections: PeerConnections;
  readonly #responders = new Map<string, Responder>();
  readonly #sent = new Map<number, Sent>();
  #handledCount = 0;
  #isClosed = false;

  constructor(address: string, clock: Clock, connections: PeerConnections) {
    this.address = address;
    this.#clock = clock;
    this.#connections = connections;
  }

  /** See `RaftHost.respond`. */
  respond(name: string, responder: Responder): () => void {
    if (this.#responders.has(name)) {
      throw new RangeError(
        `Cannot respond to "${name}": this host already has a responder with this name`,
      );
    }
    this.#responders.set(name, responder);
    return () => {
      const isOwn = this.#responders.get(name) === responder;
      if (isOwn) this.#responders.delete(name);
    };
  }

  /** See `RaftHost.request`. */
  async request(
    name: string,
    data: unknown,
    { address, group, signal, timeoutMs }: RequestTarget,
  ): Promise<unknown> {
    signal?.throwIfAborted();
    if (this.#isClosed) throw hostStopped();
    const clock = this.#clock;
    const bytes = encode([name, data]);
    // Random, so that a late response to an earlier process cannot match.
    const requestId = uniqueInteger(() => clock.random());
    const response = Promise.withResolvers<unknown>();
    this.#sent.set(requestId, { ...response, address });
    const expired = () => this.#timeoutError(address);
    try {
      this.#send(address, group, { kind: "request", requestId, data: bytes });
      return await within(
        response.promise,
        timeoutMs,
        { clock, signal },
        expired,
      );
    } finally {
      this.#sent.delete(requestId);
    }
  }

  /** Handles a message from the host at `address`. */
  receive(address: string, { group, message }: Envelope): void {
    if (message.type !== "host") return;
    if (message.kind === "request") {
      if (this.#handledCount >= MAX_HANDLED) return;
      void this.#handle(address, group, message);
      return;
    }
    const sent = this.#sent.get(message.requestId);
    if (sent?.address !== address) return;
    try {
      const value = decode(message.data);
      if (message.kind === "response") return sent.resolve(value);
      sent.reject(
        new RaftError("responderFailed", `"${address}" says: ${value}`),
      );
    } catch (cause) {
      const text = `Cannot decode the response of "${address}"`;
      sent.reject(new RaftError("malformedFrame", text, { cause }));
    }
  }

  /** Rejects the waiting requests, and sends no more responses. */
  close(): void {
    this.#isClosed = true;
    for (const { reject } of this.#sent.values()) reject(hostStopped());
  }

  async #handle(
    address: string,
    group: GroupId,
    { data, requestId }: HostMessage,
  ): Promise<void> {
    const reply = (kind: "response" | "error", value: unknown) =>
      this.#send(address, group, { kind, requestId, data: encode(value) });
    this.#handledCount++;
    try {
      reply("response", await this.#responseTo(data, address));
    } catch (error) {
      reply("error", clip(messageOf(error), MAX_ERROR_LENGTH));
    } finally {
      this.#handledCount--;
    }
  }

  #responseTo(request: Uint8Array, from: string): unknown {
    const decoded = decode(request);
    const [name, data] = Array.isArray(decoded) ? decoded : [];
    const responder = this.#responders.get(name);
    if (responder !== undefined) return responder(data, from);
    throw new Error(`Cannot respond: this host has no responder for "${name}"`);
  }

  #send(
    address: string,
    group: GroupId,
    content: Pick<HostMessage, "data" | "kind" | "requestId">,
  ): void {
    if (this.#isClosed) return;
    const header = { type: "host", from: 0, to: 0, term: 0 } as const;
    const envelope = { group, message: { ...header, ...content } };
    // A transport does not connect to its own host.
    if (address === this.address) this.receive(address, envelope);
    else this.#connections.send(address, [envelope]);
  }

  #timeoutError(address: string): RaftError {
    // A response needs a connection in the other direction.
    if (this.#connections.isOneWay(address)) {
      return new RaftError(
        "timeout",
        `"${address}" is connected, but no message from it has arrived: check that it can reach this host at "${this.address}"`,
      );
    }
    const state = this.#connections.states.get(address);
    const isLost = state !== undefined && state.type !== "connected";
    const why = isLost ? `: ${state.reason}` : "";
    return new RaftError("timeout", `"${address}" does not respond${why}`);
  }
}

/** @throws {RaftError} `tooLarge`. */
function encode(value: unknown): Uint8Array {
  const bytes = new TextEncoder().encode(JSON.stringify(value ?? null));
  if (bytes.length <= MAX_HOST_MESSAGE_BYTES) return bytes;
  throw new RaftError(
    "tooLarge",
    `Cannot send a message to another host: it has ${
      formatExcess(bytes.length, MAX_HOST_MESSAGE_BYTES)
    }`,
  );
}

function decode(bytes: Uint8Array): unknown {
  return JSON.parse(new TextDecoder().decode(bytes));
}

function hostStopped(): RaftError {
  return new RaftError("stopped", "Cannot send a request: the host stopped");
}
