/**
 * gRPC over HTTP/2.
 *
 * @module
 */
import type { Duplex } from "node:stream";
import { gunzipSync } from "node:zlib";
import { ByteBuffer } from "../http2/byte_buffer.ts";
import {
  type CallHandler,
  type Http2Call,
  Http2Connection,
} from "../http2/connection.ts";
import { ERROR } from "../http2/frames.ts";
import { encodeHeaders, type Headers } from "../http2/hpack.ts";
import { clip } from "../internal.ts";
import { anonymousPace } from "./anonymous_pace.ts";
import type { Api, OpenStream } from "./api.ts";
import {
  type ClientBudgets,
  MAX_OPEN_REQUEST_BYTES,
  REQUEST_BYTES,
} from "./clients.ts";
import { CANCELED, EtcdError, Status, toEtcdError } from "./errors.ts";
import type { HeldData } from "./held_data.ts";
import { checkRequestBytes } from "./limits.ts";
import type { CountCall } from "./metrics.ts";
import { malformed, PREFIX_BYTES, PROTOBUF } from "./protobuf.ts";
import {
  type Caller,
  type Receiver,
  type StreamMethod,
  Turns,
  type UnaryMethod,
} from "./service.ts";

/** Limits of each connection. */
const LIMITS = {
  maxCalls: 10_000,
  window: 2 * 1024 * 1024,
  maxReceived: 256 * 1024 * 1024,
} as const;
/**
 * Error messages quote parts of the request, such as its path. Header
 * compression lets a client repeat a long path in one byte, so untruncated
 * messages would allow amplification attacks.
 */
const MAX_MESSAGE_LENGTH = 300;
/**
 * After this many consecutive refusals, calls are reset without an error
 * message, which is cheaper. The connection stays open, because a proxy may
 * share it among clients. Methods that need no token do not count.
 */
const MAX_REFUSED = 100;

/** Limits the bytes decompressed per turn of the event loop. */
const inflating = new Turns(1024 * 1024);

const FIRST_HEADERS = {
  ":status": "200",
  "content-type": "application/grpc",
} as const;
const HEADERS = encodeHeaders(FIRST_HEADERS);
const SUCCESS = encodeHeaders({ "grpc-status": `${Status.OK}` });

/** The connection of a call. */
interface Client {
  readonly api: Api;
  readonly budgets: ClientBudgets;
  /** Marks the connection as busy until the returned function is called. */
  readonly beginCall: () => () => void;
}

/** Handles the calls of a connection. */
export function serveGrpc(socket: Duplex, client: Client): Http2Connection {
  const { api, budgets } = client;
  const pace = anonymousPace(socket);
  let isAnonymous = true;
  let refused = 0;
  const open = (call: Http2Call, headers: Headers): CallHandler => {
    refused += 1;
    const path = headers.get(":path") ?? "";
    const count = api.metrics.begin(path);
    try {
      const method = api.findMethod(path);
      api.authorize(method, headers.get("token"));
      checkHeaders(headers);
      refused = method.isOpen === true ? refused - 1 : 0;
      isAnonymous &&= method.isOpen === true;
      const needsLeader = headers.has("hasleader");
      if (needsLeader) api.requireLeader();
      return method.type === "unary"
        ? new UnaryCall(call, method, client, {
          count,
          token: headers.get("token"),
        })
        : openStream(call, method, {
          ...client,
          count,
          needsLeader,
          token: headers.get("token"),
        });
    } catch (error) {
      count(error);
      if (refused > MAX_REFUSED) call.cancel(ERROR.calm);
      else fail(call, error);
      return { data() {}, end() {}, close() {} };
    }
  };
  return new Http2Connection(socket, {
    ...LIMITS,
    pace: () => isAnonymous ? pace : undefined,
    held: budgets.held,
    waiting: {
      add: (key, bytes, end) =>
        (isAnonymous ? budgets.anonymous : budgets.waiting).add(
          key,
          bytes,
          end,
        ),
      remove(key, bytes) {
        budgets.anonymous.remove(key, bytes);
        budgets.waiting.remove(key, bytes);
      },
    },
    open,
  });
}

function checkHeaders(headers: Headers): void {
  const method = headers.get(":method");
  if (method !== "POST") {
    throw new EtcdError(
      Status.Unimplemented,
      `the method is ${method}, expected POST`,
    );
  }
  const encoding = headers.get("grpc-encoding") ?? "identity";
  if (encoding !== "identity" && encoding !== "gzip") {
    throw new EtcdError(
      Status.Unimplemented,
      `compression with ${encoding} is not supported`,
    );
  }
}

/** Receives the request of a unary method, and sends its response. */
class UnaryCall implements CallHandler, Caller {
  readonly #call: Http2Call;
  readonly #method: UnaryMethod;
  readonly #client: Client;
  readonly #count: CountCall;
  readonly #token: string | undefined;
  readonly #budget: HeldData;
  readonly #maxBytes: number;
  readonly #frames: Frames;
  #request: Frame | undefined;
  #finish: (() => void) | undefined;
  #closing: AbortController | undefined;
  #isClosed = false;

  constructor(
    call: Http2Call,
    method: UnaryMethod,
    client: Client,
    { count, token }: Pick<OpenStream, "token"> & { readonly count: CountCall },
  ) {
    const { api, budgets } = client;
    const { isOpen } = method;
    this.#call = call;
    this.#method = method;
    this.#client = client;
    this.#count = count;
    // A token can be very long, so keep it only if it will be checked.
    this.#token = api.checksToken(method) ? token : undefined;
    this.#budget = isOpen ? budgets.anonymous : budgets.unfinished;
    this.#maxBytes = isOpen ? MAX_OPEN_REQUEST_BYTES : api.maxRequestBytes;
    this.#frames = new Frames(this.#maxBytes);
    this.#hold(REQUEST_BYTES);
  }

  get signal(): AbortSignal {
    this.#closing ??= new AbortController();
    if (this.#isClosed) this.#closing.abort(CANCELED);
    return this.#closing.signal;
  }

  data(chunk: Uint8Array): Promise<void> | void {
    this.#hold(chunk.length);
    try {
      // Copy the request, or it could pin a much larger buffer in memory.
      const [message] = this.#frames.split(chunk);
      this.#request ??= message &&
        { ...message, bytes: new Uint8Array(message.bytes) };
      // Returning a promise replenishes the flow-control window, so that the
      // client can send the rest of a long request.
      if (this.#request === undefined) return Promise.resolve();
    } catch (error) {
      this.#refuse(error);
    }
  }

  end(): void {
    const { isOpen } = this.#method;
    // An anonymous call stays in its budget until the response is sent.
    if (!isOpen) this.#budget.remove(this.#call);
    if (this.#request === undefined) {
      return this.#refuse(
        new EtcdError(Status.InvalidArgument, "the request is incomplete"),
      );
    }
    if (!isOpen) this.#finish = this.#client.beginCall();
    void this.#respond(this.#request);
  }

  close(): void {
    this.#isClosed = true;
    this.#budget.remove(this.#call);
    this.#finish?.();
    this.#count(CANCELED);
    this.#closing?.abort(CANCELED);
  }

  async #respond({ bytes, isCompressed }: Frame): Promise<void> {
    try {
      const request = isCompressed
        ? await inflate(bytes, this.#maxBytes)
        : bytes;
      const response = await this.#client.api.respond(this.#method, {
        caller: this,
        format: PROTOBUF,
        request,
        token: this.#token,
      });
      this.#count();
      this.#call.sendHeaders(HEADERS, false);
      void this.#call.sendData(response);
      this.#call.sendHeaders(SUCCESS, true);
    } catch (error) {
      this.#refuse(error);
    }
  }

  #hold(bytes: number): void {
    this.#budget.add(this.#call, bytes, () => {
      this.#refuse(
        new EtcdError(
          Status.ResourceExhausted,
          "the request did not arrive completely",
        ),
      );
      // Reset the stream, because an error could be stuck behind an unread
      // response.
      this.#call.cancel(ERROR.calm);
    });
  }

  #refuse(error: unknown): void {
    this.#count(error);
    fail(this.#call, error);
  }
}

function openStream(
  call: Http2Call,
  method: StreamMethod,
  { api, beginCall, budgets: { held }, count, ...needs }:
    & Client
    & Omit<OpenStream, "method">
    & { readonly count: CountCall },
): CallHandler {
  const frames = new Frames(api.maxRequestBytes);
  const finish = beginCall();
  let isOver = false;
  const end = (error?: unknown) => {
    if (isOver) return;
    isOver = true;
    count(error);
    forget();
    receiver.close();
    call.sendHeaders(error === undefined ? SUCCESS : encodeStatus(error), true);
  };
  call.sendHeaders(HEADERS, false);
  const receiver: Receiver<Uint8Array> = method.open(PROTOBUF, {
    send: (response) => isOver ? Promise.resolve() : call.sendData(response),
    end,
  });
  const forget = api.opened(end, { ...needs, method }, receiver);
  let received: Promise<void> = Promise.resolve();
  return {
    data(chunk) {
      if (isOver) return received;
      const bytes = chunk.length + REQUEST_BYTES;
      held.add(frames, bytes, () => call.cancel(ERROR.calm));
      received = received.then(async () => {
        const before = frames.restBytes;
        for (const { bytes, isCompressed } of frames.split(chunk)) {
          const request = isCompressed
            ? await inflate(bytes, api.maxRequestBytes)
            : bytes;
          if (isOver) break;
          await receiver.receive(request);
        }
        held.remove(frames, bytes + before - frames.restBytes);
      }).catch((error) => {
        held.remove(frames);
        end(error);
      });
      return received;
    },
    end: () => void received.then(() => receiver.requestsEnded()),
    close() {
      held.remove(frames);
      finish();
      count(CANCELED);
      end();
    },
  };
}

/** Ends a call that has no response yet. */
function fail(call: Http2Call, error: unknown): void {
  call.sendHeaders(encodeStatus(error, FIRST_HEADERS), true);
}

function encodeStatus(
  error: unknown,
  headers: Readonly<Record<string, string>> = {},
): Uint8Array {
  const { code, message } = toEtcdError(error);
  const text = clip(message, MAX_MESSAGE_LENGTH).toWellFormed();
  return encodeHeaders({
    ...headers,
    "grpc-status": `${code}`,
    "grpc-message": encodeURI(text),
  });
}

/** @throws {EtcdError} If the message is too long, or not valid gzip. */
async function inflate(bytes: Uint8Array, limit: number): Promise<Uint8Array> {
  // The last four bytes declare the length.
  const length = bytes.subarray(-4).reduceRight((sum, it) => sum * 256 + it, 0);
  checkRequestBytes(length, limit);
  // Small requests skip the queue, or anonymous clients could fill it with
  // calls that they cancel.
  if (length > MAX_OPEN_REQUEST_BYTES) await inflating.take(length);
  try {
    // Copy into a plain `Uint8Array`, because a `Buffer` may be pooled.
    return new Uint8Array(gunzipSync(bytes, { maxOutputLength: length || 1 }));
  } catch {
    throw malformed("expected gzip");
  }
}

/** A message as the client has sent it. */
interface Frame {
  readonly bytes: Uint8Array;
  readonly isCompressed: boolean;
}

/** Splits the body of a call into messages. */
class Frames {
  /** The bytes of an incomplete message. */
  readonly #rest = new ByteBuffer();
  /** Bytes required before parsing can continue. */
  #needed = PREFIX_BYTES;
  readonly #maxRequestBytes: number;

  constructor(maxRequestBytes: number) {
    this.#maxRequestBytes = maxRequestBytes;
  }

  /** Length of the incomplete message. */
  get restBytes(): number {
    return this.#rest.length;
  }

  /** @throws {EtcdError} If a message is too long. */
  split(chunk: Uint8Array): Frame[] {
    let bytes = chunk;
    if (this.#rest.length > 0) {
      this.#rest.add(chunk);
      if (this.#rest.length < this.#needed) return [];
      bytes = this.#rest.take();
    }
    const messages: Frame[] = [];
    let at = 0;
    this.#needed = PREFIX_BYTES;
    while (bytes.length - at >= PREFIX_BYTES) {
      const view = new DataView(bytes.buffer, bytes.byteOffset + at);
      const length = view.getUint32(1);
      checkRequestBytes(length, this.#maxRequestBytes);
      const end = at + PREFIX_BYTES + length;
      if (end > bytes.length) {
        this.#needed = end - at;
        break;
      }
      messages.push({
        bytes: bytes.subarray(at + PREFIX_BYTES, end),
        isCompressed: view.getUint8(0) !== 0,
      });
      at = end;
    }
    if (at < bytes.length) this.#rest.add(bytes.subarray(at));
    return messages;
  }
}
