/**
 * The JSON gateway: the methods of the API as `POST` requests over HTTP/1.1.
 *
 * @module
 */
import { refuseForeignPages } from "@balsa/raft/admin";
import { type Context, Hono } from "hono";
import type { ContentfulStatusCode } from "hono/utils/http-status";
import { ByteBuffer } from "../http2/byte_buffer.ts";
import type { FetchHandler, RequestEnv } from "../http/listen.ts";
import type { Api } from "./api.ts";
import {
  type ClientBudgets,
  MAX_OPEN_REQUEST_BYTES,
  REQUEST_BYTES,
} from "./clients.ts";
import {
  CANCELED,
  EtcdError,
  etcdError,
  Status,
  type StatusCode,
  toEtcdError,
} from "./errors.ts";
import { JSON_FORMAT } from "./json.ts";
import type { CountCall } from "./metrics.ts";
import { checkRequestBytes, sizeError } from "./limits.ts";
import { encodedBytes, malformed } from "./protobuf.ts";
import type { Format, StreamMethod, UnaryMethod } from "./service.ts";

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
  "/cluster/member/add": "etcdserverpb.Cluster/MemberAdd",
  "/cluster/member/remove": "etcdserverpb.Cluster/MemberRemove",
  "/cluster/member/update": "etcdserverpb.Cluster/MemberUpdate",
  "/cluster/member/promote": "etcdserverpb.Cluster/MemberPromote",
  "/maintenance/defragment": "etcdserverpb.Maintenance/Defragment",
  "/maintenance/hash": "etcdserverpb.Maintenance/Hash",
  "/maintenance/hashkv": "etcdserverpb.Maintenance/HashKV",
  "/maintenance/transfer-leadership": "etcdserverpb.Maintenance/MoveLeader",
  "/maintenance/status": "etcdserverpb.Maintenance/Status",
  "/maintenance/alarm": "etcdserverpb.Maintenance/Alarm",
  "/maintenance/snapshot": "etcdserverpb.Maintenance/Snapshot",
  "/auth/authenticate": "etcdserverpb.Auth/Authenticate",
  "/auth/status": "etcdserverpb.Auth/AuthStatus",
  "/lock/lock": "v3lockpb.Lock/Lock",
  "/lock/unlock": "v3lockpb.Lock/Unlock",
  "/election/campaign": "v3electionpb.Election/Campaign",
  "/election/proclaim": "v3electionpb.Election/Proclaim",
  "/election/leader": "v3electionpb.Election/Leader",
  "/election/observe": "v3electionpb.Election/Observe",
  "/election/resign": "v3electionpb.Election/Resign",
};

const HTTP_STATUS: Readonly<Record<StatusCode, ContentfulStatusCode>> = {
  [Status.OK]: 200,
  [Status.Canceled]: 408,
  [Status.InvalidArgument]: 400,
  [Status.NotFound]: 404,
  [Status.PermissionDenied]: 403,
  [Status.ResourceExhausted]: 429,
  [Status.FailedPrecondition]: 400,
  [Status.OutOfRange]: 400,
  [Status.Unimplemented]: 501,
  [Status.Unavailable]: 503,
  [Status.Unauthenticated]: 401,
};

/**
 * Maximum number of objects, lists and commas in a request. Without this limit,
 * a request full of empty objects would block the event loop.
 */
const MAX_VALUES = 50_000;
/** Maximum length of one request in a stream. */
const MAX_STREAM_REQUEST = 16 * 1024;
/** Python clients send IDs as numbers, which `JSON.parse` would round. */
const LONG_ID =
  /("(?:ID|id|lease|watch_id|watchId)"\s*:\s*)(-?\d{16,20})(?=\s*[,}])/g;
const JSON_TYPE = { "content-type": "application/json" };
const PROMETHEUS_TYPE = { "content-type": "text/plain; version=0.0.4" };

type Env = { Bindings: RequestEnv };

interface Call {
  readonly api: Api;
  readonly budgets: ClientBudgets;
  readonly count: CountCall;
}

/** @param hostNames The names allowed in the `Host` header, or `null` for all. */
export function createGateway(
  api: Api,
  budgets: ClientBudgets,
  hostNames: readonly string[] | null,
): FetchHandler {
  const methods = new Hono<Env>();
  for (const [path, name] of Object.entries(ROUTES)) {
    methods.post(path, async (c) => {
      const count = api.metrics.begin(`/${name}`);
      try {
        const method = api.findMethod(`/${name}`);
        api.authorize(method, c.req.header("authorization"));
        if (needsLeader(c)) api.requireLeader();
        const call = { api, budgets, count };
        return await (method.type === "unary"
          ? respondOnce(c, method, call)
          : openStream(c, method, call));
      } catch (error) {
        count(error);
        throw error;
      }
    });
    methods.all(path, (c) => {
      const message = `Cannot ${c.req.method} ${c.req.path}: expected POST`;
      return c.json(errorBody({ code: Status.Unimplemented, message }), 405, {
        allow: "POST",
      });
    });
  }
  const app = new Hono<Env>();
  app.use((c, next) => {
    // Only browsers send this header. A web page must not write to the store.
    if (c.req.header("origin") === undefined) return next();
    throw etcdError("permissionDenied");
  });
  app.route("/", api.health);
  if (hostNames !== null) app.use(refuseForeignPages(hostNames));
  app.get("/version", (c) => c.json(api.version()));
  app.get("/metrics", async (c) => {
    // Accept a bearer token, as the admin port does.
    const token = c.req.header("authorization")?.replace(/^Bearer +/i, "");
    api.authorize({}, token ?? "");
    return c.text(await api.renderMetrics(), 200, PROMETHEUS_TYPE);
  });
  for (const prefix of ["/v3", "/v3alpha", "/v3beta"]) {
    app.route(prefix, methods);
  }
  app.notFound((c) => {
    const message = `Cannot find ${c.req.path}: there is no such route`;
    return c.json(errorBody({ code: Status.NotFound, message }), 404);
  });
  app.onError((error, c) => {
    const known = toEtcdError(error);
    return c.json(errorBody(known), HTTP_STATUS[known.code]);
  });
  return app.fetch;
}

function needsLeader(c: Context<Env>): boolean {
  return c.req.header("grpc-metadata-hasleader") === "true";
}

/** Returns a JSON format that limits requests by their protobuf size. */
function limitedTo(maxBytes: number): Format<unknown> {
  return {
    ...JSON_FORMAT,
    decode(name, data) {
      const message = JSON_FORMAT.decode(name, data);
      checkRequestBytes(encodedBytes(name, message), maxBytes);
      return message;
    },
  };
}

function errorBody({ code, message }: Pick<EtcdError, "code" | "message">) {
  return { error: message, message, code };
}

async function respondOnce(
  c: Context<Env>,
  method: UnaryMethod,
  { api, budgets, count }: Call,
): Promise<Response> {
  const budget = method.isOpen ? budgets.anonymous : budgets.unfinished;
  // Base64 makes values a third larger.
  const maxBytes = method.isOpen
    ? MAX_OPEN_REQUEST_BYTES
    : 2 * api.maxRequestBytes;
  const body = new ByteBuffer();
  const stop = () => c.env.disconnect?.();
  budget.add(body, REQUEST_BYTES, stop);
  try {
    for await (const chunk of readChunks(c)) {
      const length = body.length + chunk.length;
      if (length > maxBytes) throw sizeError(length, api.maxRequestBytes);
      budget.add(body, chunk.length, stop);
      body.add(chunk);
    }
  } finally {
    budget.remove(body);
  }
  const request = parse(new TextDecoder().decode(body.take()));
  const text = JSON.stringify(
    await api.respond(method, {
      caller: c.req.raw,
      format: limitedTo(api.maxRequestBytes),
      request,
      token: c.req.header("authorization"),
    }),
  );
  if (c.env.reserve?.(text.length) === false) {
    // A write may already be applied, so the status must not imply a refusal.
    throw new EtcdError(
      Status.Unavailable,
      "clients leave too many responses unread",
    );
  }
  count();
  return c.body(text, 200, JSON_TYPE);
}

/** Cancelling the body would close the connection before an error is sent. */
function readChunks(c: Context<Env>): AsyncIterable<Uint8Array> | [] {
  return c.req.raw.body?.values({ preventCancel: true }) ?? [];
}

function parse(text: string): unknown {
  if (text.trim() === "") return {};
  if (text.split(/[[{,]/, MAX_VALUES).length === MAX_VALUES) {
    throw etcdError("tooManyOperations");
  }
  try {
    return JSON.parse(text.replace(LONG_ID, '$1"$2"'));
  } catch {
    throw malformed("expected JSON");
  }
}

function parseIfComplete(text: string): unknown {
  try {
    return parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Yields the requests of a stream, delimited by newlines or chunk boundaries.
 */
async function* readRequests(c: Context<Env>): AsyncGenerator<unknown, void> {
  const decoder = new TextDecoder();
  let text = "";
  for await (const chunk of readChunks(c)) {
    const lines = decoder.decode(chunk, { stream: true }).split(/(?<=\n)/);
    for (const line of lines) {
      text += line;
      if (text.length > MAX_STREAM_REQUEST) throw etcdError("tooLarge");
      if (!line.trimEnd().endsWith("}")) continue;
      const request = parseIfComplete(text);
      if (request === undefined) continue;
      text = "";
      yield request;
    }
  }
  if (text.trim() !== "") yield parse(text);
}

/**
 * Runs a streaming method, with one response per line. Resolves only at the
 * first line, so that an earlier error can still set the HTTP status.
 */
function openStream(
  c: Context<Env>,
  method: StreamMethod,
  { api, budgets: { held }, count }: Call,
): Promise<Response> {
  return new Promise((resolve, reject) => {
    const lines = new Lines(held, () => c.env.disconnect?.());
    let response: Response | undefined;
    const begin = () =>
      resolve(response ??= c.body(lines.body, 200, JSON_TYPE));
    let isOver = false;
    const end = (error?: unknown) => {
      if (isOver) return;
      isOver = true;
      count(error);
      forget();
      receiver.close();
      if (error === undefined) begin();
      else if (response === undefined) return reject(toEtcdError(error));
      else void lines.send({ error: errorBody(toEtcdError(error)) });
      lines.end();
    };
    const receiver = method.open(JSON_FORMAT, {
      async send(result) {
        if (isOver) return;
        begin();
        await lines.send({ result });
      },
      end,
    });
    const token = c.req.header("authorization");
    const forget = api.opened(
      end,
      { method, needsLeader: needsLeader(c), token },
      receiver,
    );
    const { signal } = c.req.raw;
    if (signal.aborted) end(CANCELED);
    signal.addEventListener("abort", () => end(CANCELED));
    const receive = async () => {
      for await (const request of readRequests(c)) {
        if (isOver) return;
        await receiver.receive(request);
      }
      if (!isOver) receiver.requestsEnded();
    };
    receive().catch(end);
  });
}

/**
 * A body of JSON lines. Unsent lines count against the memory budget.
 */
class Lines {
  readonly body: ReadableStream<Uint8Array>;
  readonly #held: ClientBudgets["held"];
  readonly #disconnect: () => void;
  readonly #waiting: (() => void)[] = [];
  #controller: ReadableStreamDefaultController<Uint8Array> | undefined;

  constructor(held: ClientBudgets["held"], disconnect: () => void) {
    this.#held = held;
    this.#disconnect = disconnect;
    this.body = new ReadableStream(
      {
        start: (controller) => void (this.#controller = controller),
        // The server asks for more only when it has sent all earlier lines.
        pull: () => this.#release(),
        cancel: () => this.#controller = undefined,
      },
      { highWaterMark: 0 },
    );
  }

  /** Resolves when the line is sent or the body has ended. */
  send(message: unknown): Promise<void> {
    const line = new TextEncoder().encode(`${JSON.stringify(message)}\n`);
    this.#held.add(this, line.length, this.#disconnect);
    this.#controller?.enqueue(line);
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  #release(): void {
    this.#held.remove(this);
    for (const resolve of this.#waiting.splice(0)) resolve();
  }

  end(): void {
    this.#controller?.close();
    this.#release();
  }
}
