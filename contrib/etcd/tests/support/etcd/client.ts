/** A small client of etcd's API for tests. It also works with a real etcd. */
import {
  type ClientHttp2Session,
  type ClientHttp2Stream,
  connect,
  constants,
} from "node:http2";
import { joinBytes } from "../../../../../src/util/bytes.ts";
import type { Message, MessageName, Reply } from "../../../etcd/messages.ts";
import { decode, encodeFrame } from "../../../etcd/protobuf.ts";

/** Length of the header before each response. */
const HEADER_BYTES = 5;

/**
 * Copied from the gRPC specification, so that tests check the server's table.
 */
export const Status = {
  OK: 0,
  InvalidArgument: 3,
  NotFound: 5,
  PermissionDenied: 7,
  ResourceExhausted: 8,
  FailedPrecondition: 9,
  OutOfRange: 11,
  Unimplemented: 12,
  Unavailable: 14,
  Unauthenticated: 16,
} as const;

export class CallError extends Error {
  readonly code: number;

  constructor(code: number, message: string) {
    super(message);
    this.code = code;
  }
}

/** The names of a method and its messages. */
export interface Rpc<Q extends MessageName, A extends MessageName> {
  readonly path: string;
  readonly request: Q;
  readonly response: A;
}

/** The names of the methods, as in the names of their messages. */
type MethodName = {
  readonly [M in MessageName]: M extends `${infer N}Request`
    ? `${N}Response` extends MessageName ? N : never
    : never;
}[MessageName];
type Method<N extends MethodName> = Rpc<`${N}Request`, `${N}Response`>;

function method<N extends MethodName>(
  service: string,
  name: N,
  path: string = name,
): Method<N> {
  return {
    path: `/etcdserverpb.${service}/${path}`,
    request: `${name}Request`,
    response: `${name}Response`,
  };
}

export const range: Method<"Range"> = method("KV", "Range");
export const put: Method<"Put"> = method("KV", "Put");
export const deleteRange: Method<"DeleteRange"> = method("KV", "DeleteRange");
export const txn: Method<"Txn"> = method("KV", "Txn");
export const compact: Method<"Compaction"> = method(
  "KV",
  "Compaction",
  "Compact",
);
export const watch: Method<"Watch"> = method("Watch", "Watch");
export const leaseGrant: Method<"LeaseGrant"> = method("Lease", "LeaseGrant");
export const leaseRevoke: Method<"LeaseRevoke"> = method(
  "Lease",
  "LeaseRevoke",
);
export const leaseKeepAlive: Method<"LeaseKeepAlive"> = method(
  "Lease",
  "LeaseKeepAlive",
);
export const leaseTimeToLive: Method<"LeaseTimeToLive"> = method(
  "Lease",
  "LeaseTimeToLive",
);
export const leaseLeases: Method<"LeaseLeases"> = method(
  "Lease",
  "LeaseLeases",
);
export const status: Method<"Status"> = method("Maintenance", "Status");
export const authenticate: Method<"Authenticate"> = method(
  "Auth",
  "Authenticate",
);
export const alarm: Method<"Alarm"> = method("Maintenance", "Alarm");
export const snapshot: Method<"Snapshot"> = method("Maintenance", "Snapshot");

export const hashKv: Method<"HashKV"> = method("Maintenance", "HashKV");
export const memberList: Method<"MemberList"> = method("Cluster", "MemberList");

/** Describes a method of the package `etcdserverpb`, such as `KV/Put`. */
export function rpc<Q extends MessageName, A extends MessageName>(
  name: string,
  request: Q,
  response: A,
): Rpc<Q, A> {
  return { path: `/etcdserverpb.${name}`, request, response };
}

/** Returns "ok", or the code and the text of the error. */
export function describeOutcome(call: Promise<unknown>): Promise<string> {
  return call.then(() => "ok", ({ code, message }) => `${code} ${message}`);
}

/** A stream of requests and responses. */
export interface OpenStream<Q extends MessageName, A extends MessageName> {
  /** All responses so far. */
  readonly responses: readonly Message<A>[];
  send(request: Reply<Q>): void;
  /** Sends bytes as a compressed message. */
  sendCompressed(bytes: Uint8Array): void;
  /**
   * Waits until the responses satisfy `test`. Rejects if the stream ends first.
   */
  until(test: (responses: readonly Message<A>[]) => boolean): Promise<void>;
  /** Resolves with the error of the stream, if it has one. */
  readonly ended: Promise<CallError | undefined>;
  close(): void;
  /** Half-closes the stream. */
  endRequests(): void;
  /** Stops reading responses until {@linkcode OpenStream.resume}. */
  pause(): void;
  resume(): void;
}

/** A connection to one server. */
export class TestClient {
  readonly #session: ClientHttp2Session;

  /** @param ca The CA of the server. Default: the server uses no TLS. */
  constructor(port: number, ca?: string) {
    const url = `${ca ? "https" : "http"}://127.0.0.1:${port}`;
    this.#session = connect(url, {
      ...ca && { ca },
      // The default of 10 MB is too small for the largest request.
      maxSessionMemory: 100,
    });
    this.#session.on("error", () => {});
  }

  /** Calls a method with one request and one response. */
  async call<Q extends MessageName, A extends MessageName>(
    rpc: Rpc<Q, A>,
    request: Reply<Q>,
    headers: Readonly<Record<string, string>> = {},
  ): Promise<Message<A>> {
    const stream = this.stream(rpc, headers);
    stream.send(request);
    stream.endRequests();
    const error = await stream.ended;
    if (error !== undefined) throw error;
    const [response] = stream.responses;
    if (response === undefined) {
      throw new Error(
        `${rpc.path} has no response: ${JSON.stringify(request)}`,
      );
    }
    return response;
  }

  stream<Q extends MessageName, A extends MessageName>(
    rpc: Rpc<Q, A>,
    headers: Readonly<Record<string, string>> = {},
  ): OpenStream<Q, A> {
    const stream = this.#session.request({
      ":method": "POST",
      ":path": rpc.path,
      "content-type": "application/grpc",
      "te": "trailers",
      ...headers,
    });
    const responses: Message<A>[] = [];
    const waiting = new Set<() => void>();
    const ended = readStatus(stream);
    let isOver = false;
    void ended.then(() => {
      isOver = true;
      for (const check of waiting) check();
    });
    let parts: Uint8Array[] = [];
    /** Number of bytes until the end of the next response. */
    let missing = HEADER_BYTES;
    stream.on("data", (chunk: Uint8Array) => {
      parts.push(chunk);
      missing -= chunk.length;
      // Join the parts only once, because a response can have thousands of
      // parts.
      if (missing > 0) return;
      let rest = joinBytes(parts);
      for (;;) {
        let end = HEADER_BYTES;
        if (rest.length >= HEADER_BYTES) {
          end += new DataView(rest.buffer, rest.byteOffset).getUint32(1);
        }
        missing = end - rest.length;
        if (missing > 0) break;
        responses.push(decode(rpc.response, rest.subarray(HEADER_BYTES, end)));
        rest = rest.subarray(end);
      }
      parts = [rest];
      for (const check of waiting) check();
    });
    return {
      responses,
      ended,
      send: (request) => void stream.write(encodeFrame(rpc.request, request)),
      sendCompressed(bytes) {
        const header = Uint8Array.of(1, 0, 0, 0, 0);
        new DataView(header.buffer).setUint32(1, bytes.length);
        stream.write(joinBytes([header, bytes]));
      },
      endRequests: () => void stream.end(),
      pause: () => void stream.pause(),
      resume: () => void stream.resume(),
      close: () => stream.close(constants.NGHTTP2_CANCEL),
      until: (test) =>
        new Promise((resolve, reject) => {
          const check = () => {
            const isDone = test(responses);
            if (!isDone && !isOver) return;
            waiting.delete(check);
            if (isDone) resolve();
            else reject(new Error("The stream has ended"));
          };
          waiting.add(check);
          check();
        }),
    };
  }

  close(): void {
    this.#session.destroy();
  }
}

function readStatus(stream: ClientHttp2Stream): Promise<CallError | undefined> {
  return new Promise((resolve) => {
    let found: CallError | undefined = new CallError(
      Status.Unavailable,
      "no status",
    );
    const read = (headers: Readonly<Record<string, unknown>>) => {
      const { "grpc-message": message = "", "grpc-status": status } = headers;
      if (status === undefined) return;
      found = status === `${Status.OK}`
        ? undefined
        : new CallError(Number(status), decodeURIComponent(`${message}`));
    };
    stream.on("response", read);
    stream.on("trailers", read);
    stream.on("error", () => {});
    stream.on("close", () => resolve(found));
  });
}
