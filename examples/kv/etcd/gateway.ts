/**
 * The JSON gateway: the methods of the API as `POST` requests over HTTP/1.1.
 *
 * @module
 */
import {
  createServer,
  type IncomingMessage,
  type Server,
  type ServerResponse,
} from "node:http";
import type { Api } from "./api.ts";
import { type Clients, REQUEST_BYTES } from "./clients.ts";
import { etcdError, type StatusCode, toEtcdError } from "./errors.ts";
import { ByteBuffer, type HeldData } from "@balsa/raft/internal";
import { JSON_FORMAT } from "./json.ts";
import { malformed } from "./protobuf.ts";
import type { StreamMethod } from "./service.ts";

/** The method for each path. The prefix `/v3` is left out. */
const ROUTES: Readonly<Record<string, string>> = {
  "/kv/range": "etcdserverpb.KV/Range",
  "/kv/put": "etcdserverpb.KV/Put",
  "/kv/deleterange": "etcdserverpb.KV/DeleteRange",
  "/kv/txn": "etcdserverpb.KV/Txn",
  "/kv/compaction": "etcdserverpb.KV/Compact",
  "/watch": "etcdserverpb.Watch/Watch",
  "/lease/grant": "etcdserverpb.Lease/LeaseGrant",
  "/lease/revoke": "etcdserverpb.Lease/LeaseRevoke",
  "/lease/keepalive": "etcdserverpb.Lease/LeaseKeepAlive",
  "/lease/timetolive": "etcdserverpb.Lease/LeaseTimeToLive",
  "/lease/leases": "etcdserverpb.Lease/LeaseLeases",
  // The paths of etcd 3.2, which some clients still use.
  "/kv/lease/revoke": "etcdserverpb.Lease/LeaseRevoke",
  "/kv/lease/timetolive": "etcdserverpb.Lease/LeaseTimeToLive",
  "/kv/lease/leases": "etcdserverpb.Lease/LeaseLeases",
  "/cluster/member/list": "etcdserverpb.Cluster/MemberList",
  "/maintenance/status": "etcdserverpb.Maintenance/Status",
  "/maintenance/alarm": "etcdserverpb.Maintenance/Alarm",
  "/maintenance/snapshot": "etcdserverpb.Maintenance/Snapshot",
  "/auth/authenticate": "etcdserverpb.Auth/Authenticate",
  "/lock/lock": "v3lockpb.Lock/Lock",
  "/lock/unlock": "v3lockpb.Lock/Unlock",
  "/election/campaign": "v3electionpb.Election/Campaign",
  "/election/proclaim": "v3electionpb.Election/Proclaim",
  "/election/leader": "v3electionpb.Election/Leader",
  "/election/observe": "v3electionpb.Election/Observe",
  "/election/resign": "v3electionpb.Election/Resign",
};
/** The methods that wait for a lock. */
const LOCKS = /\/(Lock|Campaign)$/;
const PREFIX = /^\/v3(alpha|beta)?(?=\/)/;

/** The status for each code of gRPC. */
const STATUS: Readonly<Record<StatusCode, number>> = {
  0: 200,
  1: 408,
  3: 400,
  5: 404,
  7: 403,
  8: 429,
  9: 412,
  11: 400,
  12: 501,
  14: 503,
  16: 401,
};

/**
 * Maximum number of objects, lists and commas in a request. Without this limit,
 * a request full of empty objects would block the event loop.
 */
const MAX_VALUES = 50_000;
/** Maximum length of one request in a stream. */
const MAX_STREAM_REQUEST = 16 * 1024;
/** Time limit for the headers of a request. */
const HEADERS_MS = 10_000;

/**
 * Creates the HTTP server. This server does not listen on a port: `EtcdServer`
 * accepts the connections and passes them on.
 */
export function createGateway(api: Api, clients: Clients): Server {
  // The server's own limit for requests would end streams whose body stays open.
  const options = { headersTimeout: HEADERS_MS, requestTimeout: 0 };
  const server = createServer(options, (request, response) => {
    response.on("error", () => {});
    // `EtcdServer`, not this HTTP server, has accepted the connection. In this
    // case, Deno 2.9 closes the connection after one response. Tell the client,
    // because its next request could fail otherwise.
    response.shouldKeepAlive = false;
    respond(api, clients, request, response).catch((error) =>
      fail(response, error)
    );
  });
  // A client may close its sending side after the request and still wait for
  // the response. `nc -N` does so.
  return Object.assign(server, { httpAllowHalfOpen: true });
}

async function respond(
  api: Api,
  clients: Clients,
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  const { headers, method, url = "/" } = request;
  const path = url.split("?")[0] ?? "/";
  // Only browsers send this header. A web page must not write to the store.
  if (headers.origin !== undefined) throw etcdError("permissionDenied");
  const isRead = method === "GET" || method === "HEAD";
  if (isRead && path === "/version") {
    return void send(response, 200, api.version());
  }
  if (isRead && path === "/health") {
    const isHealthy = api.isHealthy();
    return void send(response, isHealthy ? 200 : 503, {
      health: `${isHealthy}`,
    });
  }
  const route = PREFIX.test(path)
    ? ROUTES[path.replace(PREFIX, "")]
    : undefined;
  if (route === undefined) {
    const message = `Cannot find ${path}: there is no such route`;
    return void send(response, 404, { error: message, message, code: 5 });
  }
  if (method !== "POST") {
    response.setHeader("allow", "POST");
    const message = `Cannot ${method} ${path}: expected POST`;
    return void send(response, 405, { error: message, message, code: 12 });
  }
  const found = api.methodOf(`/${route}`);
  api.authorize(found, headers.authorization);
  if (found.type === "stream") {
    return openStream({ api, clients, method: found }, request, response);
  }
  const { held, unfinished } = clients;
  const text = await bodyOf(request, unfinished, api.maxRequestBytes);
  response.once("close", clients.begin(request.socket));
  const closing = new AbortController();
  // The client may be gone, so the server must not give it a lock.
  if (LOCKS.test(route)) onEnd(request, () => closing.abort());
  let isClosed = false;
  response.once("close", () => {
    isClosed = true;
    closing.abort();
    held.remove(response);
  });
  const result = found.respond(JSON_FORMAT, parse(text), closing.signal);
  const bytes = send(response, 200, await result);
  if (!isClosed) held.add(response, bytes, () => response.destroy());
}

/** Calls `leave` when the client has closed its sending side. */
function onEnd({ socket }: IncomingMessage, leave: () => void): void {
  if (socket.readableEnded) leave();
  else socket.once("end", leave);
}

/** Returns the complete body of a request. */
async function bodyOf(
  request: IncomingMessage,
  unfinished: HeldData,
  maxRequestBytes: number,
): Promise<string> {
  const body = new ByteBuffer();
  const stop = () => request.destroy();
  unfinished.add(request, REQUEST_BYTES, stop);
  try {
    for await (const chunk of request) {
      if (!(chunk instanceof Uint8Array)) continue;
      unfinished.add(request, chunk.length, stop);
      body.add(chunk);
      // Values are in base64, which needs a third more bytes.
      if (body.length > 2 * maxRequestBytes) throw etcdError("tooLarge");
    }
  } finally {
    unfinished.remove(request);
  }
  return new TextDecoder().decode(body.take());
}

/** Yields the parts of a body as text. */
async function* textOf(request: IncomingMessage): AsyncGenerator<string, void> {
  const decoder = new TextDecoder();
  for await (const chunk of request) {
    if (chunk instanceof Uint8Array) {
      yield decoder.decode(chunk, { stream: true });
    }
  }
}

function parse(text: string): unknown {
  if (text.trim() === "") return {};
  if (text.split(/[[{,]/, MAX_VALUES).length === MAX_VALUES) {
    throw etcdError("tooManyOperations");
  }
  try {
    return JSON.parse(text);
  } catch {
    throw malformed("expected JSON");
  }
}

/** Returns `[value]`, or `[]` if the text is incomplete. */
function parseOrNothing(text: string): unknown[] {
  try {
    return [parse(text)];
  } catch {
    return [];
  }
}

/**
 * Runs a method with a stream of requests. A request ends with its line or with
 * a piece of the body. Each response is one line.
 */
async function openStream(
  { api, clients, method }: {
    readonly api: Api;
    readonly clients: Clients;
    readonly method: StreamMethod;
  },
  request: IncomingMessage,
  response: ServerResponse,
): Promise<void> {
  const { held } = clients;
  response.once("close", clients.begin(request.socket));
  let isOver = false;
  const end = (error?: unknown) => {
    if (isOver) return;
    isOver = true;
    forget();
    receiver.close();
    if (error === undefined) response.end();
    else fail(response, error);
  };
  /** Each function ends the wait for a response that was not sent yet. */
  const waiting = new Set<() => void>();
  response.once("close", () => {
    end();
    for (const goOn of waiting) goOn();
  });
  const receiver = method.open(JSON_FORMAT, {
    async send(result) {
      if (isOver) return;
      if (!response.headersSent) {
        response.writeHead(200, { "content-type": "application/json" });
      }
      const line = `${JSON.stringify({ result })}\n`;
      held.add(response, line.length, () => response.destroy());
      await new Promise<void>((resolve) => {
        const goOn = () => {
          waiting.delete(goOn);
          resolve();
        };
        waiting.add(goOn);
        response.write(line, goOn);
      });
      held.remove(response, line.length);
    },
    end,
  });
  const forget = api.opened(end, {
    needsLeader: false,
    token: request.headers.authorization,
  }, receiver);
  onEnd(request, () => end());
  try {
    let text = "";
    for await (const part of textOf(request)) {
      for (const line of part.split(/(?<=\n)/)) {
        text += line;
        if (text.length > MAX_STREAM_REQUEST) throw etcdError("tooLarge");
        const found = line.trimEnd().endsWith("}") ? parseOrNothing(text) : [];
        if (found.length > 0) text = "";
        if (isOver) return;
        for (const one of found) await receiver.receive(one);
      }
    }
    if (isOver) return;
    if (text.trim() !== "") await receiver.receive(parse(text));
    receiver.requestsEnded();
  } catch (error) {
    end(error);
  }
}

function fail(response: ServerResponse, error: unknown): void {
  const { code, message } = toEtcdError(error);
  const body = { error: message, message, code };
  if (!response.headersSent) return void send(response, STATUS[code], body);
  // The first response has already sent the status.
  response.end(`${JSON.stringify({ error: body })}\n`);
}

/** Sends a response with a JSON body. Returns the length of the body. */
function send(response: ServerResponse, status: number, body: unknown): number {
  const text = JSON.stringify(body);
  response.writeHead(status, { "content-type": "application/json" });
  response.end(text);
  return text.length;
}
