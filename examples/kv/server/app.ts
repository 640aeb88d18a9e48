/**
 * The HTTP interface of one member: its routes and their handlers.
 *
 * @module
 */
import type { GroupHost } from "@balsa/raft";
import type { Catalog, StartedGroup } from "@balsa/raft/catalog";
import {
  type AccessTokens,
  checkAccess,
  otherMethod,
  refuseForeignPage,
} from "@balsa/raft/internal";
import type { KvMachine } from "@balsa/raft/machines/kv";
import { type Context, Hono } from "hono";
import { GROUP_ROUTES, KvAdmin, STATE_ROUTES } from "../http/admin.ts";
import { type BodyLimits, BodyReader } from "../http/body.ts";
import { readCluster, startCluster, writeCluster } from "../http/clusters.ts";
import { ETCD_PATH } from "./etcd.ts";
import { FIRST_GROUP, splitPath } from "../http/group_list.ts";
import { deleteGroup, postGroup } from "../http/group_routes.ts";
import { GroupStores, starting } from "../http/group_stores.ts";
import type { RequestEnv } from "../http/listen.ts";
import { Metrics } from "../http/metrics.ts";
import { receiverOf, SENDER } from "../http/receiver.ts";
import {
  codeOf,
  failureResponse,
  jsonResponse,
  noSuchGroup,
  Problem,
  type Reply,
  responseOf,
  SAFE_METHODS,
  textResponse,
  withHeader,
} from "../http/replies.ts";
import { headerOf, pathOf, targetOf } from "../http/request.ts";
import {
  frequentHandler,
  type Handlers,
  ROUTES,
  type StoreHandler,
} from "../http/routes.ts";
import {
  type Call,
  type KvGroup,
  KvStore,
  parametersOf,
} from "../http/store.ts";
import { Watches, type WatchLimits } from "../http/watch.ts";

export type { KvGroup } from "../http/store.ts";

/** Settings of {@linkcode KvApp}. */
export interface KvAppOptions extends BodyLimits, WatchLimits {
  /** How long a request waits for a leader and a quorum, in milliseconds. */
  readonly timeoutMs: number;
  /** Name of the deployment. Default: unknown. */
  readonly deployment?: string | undefined;
  /**
   * Host names of this server. Browsers need one of them for writes. Without
   * tokens, all programs need one for backups and other costly reads. IP
   * addresses and `localhost` are always allowed.
   */
  readonly hostNames?: readonly string[] | undefined;
  /**
   * The tokens that clients must send as `Authorization: Bearer <token>`.
   * Default: none, so every client may change the cluster.
   */
  readonly tokens?: AccessTokens | undefined;
}

type KvContext = Context<{ Bindings: RequestEnv }>;
type Handler = (call: Call) => Reply | Promise<Reply>;

const ALL_METHODS = "GET, HEAD, PUT, POST, DELETE, OPTIONS";

/**
 * These routes never need a token, because load balancers and the address bars
 * of browsers do not send one. The page at `/` contains no data.
 */
const OPEN_ROUTES: ReadonlySet<string> = new Set([
  "/",
  "/healthz",
  "/livez",
  "/readyz",
  "/openapi.json",
]);

/**
 * The HTTP interface of one member. Requests that need the group wait until it
 * is attached. They get 503 if that takes longer than the timeout.
 */
export class KvApp {
  /** The metrics that `/metrics` returns. */
  readonly metrics: Metrics = new Metrics();
  /** The URL of this member for clients of etcd, or `null`. */
  etcdUrl: string | null = null;
  readonly #options: KvAppOptions;
  readonly #router: Hono<{ Bindings: RequestEnv }>;
  readonly #hostNames: ReadonlySet<string>;
  readonly #tokens: AccessTokens;
  readonly #bodies: BodyReader;
  readonly #watches: Watches;
  /** The groups of this member by their numbers. */
  readonly #stores = new Map<number, KvStore>();
  readonly #groups: GroupStores;
  #catalog: Catalog<KvGroup> | undefined;
  #admin: KvAdmin | undefined;
  readonly #closing = new AbortController();

  /** Creates the routes. */
  constructor(options: KvAppOptions) {
    this.#options = options;
    this.#hostNames = new Set(
      options.hostNames?.map((name) => name.toLowerCase()),
    );
    this.#tokens = options.tokens ?? {};
    this.#groups = new GroupStores(this.#stores, options.timeoutMs);
    this.#bodies = new BodyReader(options);
    this.#watches = new Watches(options);
    this.metrics.add({
      name: "balsa_kv_watches",
      type: "gauge",
      help: "Clients that watch for changes.",
      read: () => this.#watches.count,
    }, {
      name: "balsa_kv_lock_waiters",
      type: "gauge",
      help: "Clients that wait for a lock.",
      read: () => this.#watches.lockCount,
    }, {
      name: "balsa_kv_store_bytes",
      type: "gauge",
      help: "Memory for the keys and values of the largest group.",
      read: () => this.#most((machine) => machine.bytes),
    }, {
      name: "balsa_kv_store_limit_bytes",
      type: "gauge",
      help: "Value of `balsa_kv_store_bytes` at which a group is full.",
      read: () => this.#most((machine) => machine.maxBytes),
    });
    const app = this.#router = new Hono<{ Bindings: RequestEnv }>({
      // Use the path as the client sent it, because `keyOf` decodes the key.
      getPath: (request, options) =>
        splitPath(targetOf(request, envOf(options?.env))).path,
    });
    // Use one handler for all methods of a path. With two matching handlers,
    // Hono would compose a chain for each request.
    for (const [path, handlers] of ROUTES) {
      const own = handlers.map(([method, handler]) =>
        [
          method,
          async (call: Call) =>
            await handler(await this.#groups.of(call), call),
        ] as const
      );
      app.all(path, (context) => dispatch(context, own));
    }
    const get = (path: string, handler: Handler) =>
      app.all(path, (context) => dispatch(context, [["GET", handler]]));
    const first = (handler: StoreHandler): Handler => async (call) =>
      await handler(await this.#groups.first(), call);
    const admin = (handler: Handler): Handler => (call) => {
      this.#authorize(call);
      return handler(call);
    };
    const other: readonly (readonly [string, Handlers<Handler>])[] = [
      ["/groups", [
        ["GET", first((_, call) => this.#toAdmin(call))],
        ["POST", admin(first(postGroup))],
      ]],
      ["/groups/:id", [["DELETE", admin(first(deleteGroup))]]],
      ["/clusters", [["POST", admin(first(startCluster))]]],
      ["/cluster/*", [
        ["GET", async (call) => readCluster(await this.#cluster(call), call)],
        ["PUT", async (call) => writeCluster(await this.#cluster(call), call)],
      ]],
    ];
    for (const [path, handlers] of other) {
      app.all(path, (context) => dispatch(context, handlers));
    }
    get(ETCD_PATH, (call) => {
      parametersOf(call, []);
      return jsonResponse({ url: this.etcdUrl });
    });
    // The admin app does not exist until the host has read its log.
    for (const path of ["/healthz", "/livez"]) {
      get(path, (call) => {
        parametersOf(call, []);
        return jsonResponse({ alive: true });
      });
    }
    for (const path of [...STATE_ROUTES, ...GROUP_ROUTES]) {
      app.all(path, (context) => this.#toAdmin(callOf(context)));
    }
    get("/metrics", (call) => this.#render(call));
    app.notFound((context) => {
      const { method, path } = context.req;
      // Load balancers send OPTIONS to check that a server is running.
      if (method === "OPTIONS" && path === "/*") {
        return otherMethod(method, path, ALL_METHODS);
      }
      throw new Problem(
        404,
        "unknownRoute",
        `Cannot find ${path}: there is no such route`,
      );
    });
    app.onError((error, { env, req }) =>
      responseOf(this.#fail(error, req.raw, env))
    );
  }

  /** Handles a request; never throws. */
  readonly #reply = async (
    request: Request,
    env?: RequestEnv,
  ): Promise<Reply> => {
    const start = performance.now();
    const { method } = request;
    const target = targetOf(request, env);
    const { group, path } = splitPath(target);
    const handler = frequentHandler(method, path);
    const receiver = receiverOf(target);
    const call = { request, env, target, group, path };
    let first: KvStore | undefined;
    let reply: Reply;
    try {
      if (receiver !== undefined) {
        first = await this.#groups.first();
        first.checkReceiver(receiver);
      }
      this.#checkClient(request, env);
      if (handler === undefined) reply = await this.#router.fetch(request, env);
      else {
        const store = this.#groups.usable(group) ?? await this.#groups.of(call);
        reply = await handler(store, call);
      }
    } catch (error) {
      reply = this.#fail(error, request, env);
    }
    const ms = performance.now() - start;
    const { status } = reply;
    // Do not count health checks. Otherwise, a failed health check would count
    // as a failed request of a client.
    if (handler !== undefined || !OPEN_ROUTES.has(path)) {
      this.metrics.count(request, status, ms);
    }
    this.#admin?.count(call, status, ms);
    return first === undefined ? reply : withHeader(reply, SENDER, first.name);
  };

  /** Handles a request with a standard `Response`; never throws. */
  readonly fetch = async (
    request: Request,
    env?: RequestEnv,
  ): Promise<Response> => responseOf(await this.#reply(request, env));

  /** Adds the routes of operators, which also work while a member waits. */
  serve(host: GroupHost): void {
    const { hostNames, timeoutMs } = this.#options;
    const parts = { stores: this.#stores, tokens: this.#tokens };
    this.#admin ??= new KvAdmin(host, { ...parts, hostNames, timeoutMs });
  }

  /**
   * Attaches the first group, which stores the catalog. Its routes also exist
   * without the prefix `/groups/1`.
   */
  attach(catalog: Catalog<KvGroup>, machine: KvMachine): void {
    this.#catalog = catalog;
    this.serve(catalog.member.host);
    this.#attach(catalog.member, machine, FIRST_GROUP);
  }

  /** Serves a group of the catalog until it is deleted. */
  attachGroup(
    { machine, member, name, signal }: StartedGroup<KvGroup, KvMachine>,
  ): void {
    this.#attach(member, machine, Number(name));
    // The catalog deletes a group before it starts another one with its name.
    signal.addEventListener("abort", () => {
      this.#stores.delete(Number(name));
      this.#watches.end(machine);
    });
  }

  #attach(group: KvGroup, machine: KvMachine, number: number): void {
    const store = new KvStore({
      group,
      machine,
      groups: this.#stores,
      bodies: this.#bodies,
      watches: this.#watches,
      closing: this.#closing.signal,
      catalog: () => {
        if (this.#catalog === undefined) throw starting("the member");
        return this.#catalog;
      },
      isAllowed: (call) => this.#isAllowed(call),
      deployment: this.#options.deployment,
      timeoutMs: this.#options.timeoutMs,
    });
    this.#groups.attach(number, store);
  }

  /**
   * Ends the watches, and the requests that wait for a lock. Call this method
   * when the server begins to close, because these requests can last very long.
   */
  endWatches(): void {
    this.#closing.abort();
    this.#watches.close();
  }

  /** Stops all timers. Call it after the server has closed. */
  close(): void {
    this.endWatches();
    this.#bodies.close();
  }

  /**
   * @throws {Problem} 403 for a write of a foreign web page, and 401 for a
   *   request without a valid token.
   */
  #checkClient(request: Request, env?: RequestEnv): void {
    const { method } = request;
    if (!SAFE_METHODS.has(method)) {
      refuseForeignPage(
        (name) => headerOf(request, env, name),
        this.#hostNames,
      );
    }
    // Load balancers send OPTIONS to check that a server is running.
    if (this.#tokens.client === undefined || method === "OPTIONS") return;
    if (OPEN_ROUTES.has(splitPath(targetOf(request, env)).path)) return;
    const sent = headerOf(request, env, "authorization");
    checkAccess(this.#tokens, sent, "client");
  }

  #isAllowed({ env, request }: Call): boolean {
    try {
      this.#checkClient(request, env);
      return true;
    } catch {
      return false;
    }
  }

  /** Counts an error, and creates the response. */
  #fail(error: unknown, request: Request, env?: RequestEnv): Reply {
    if (!OPEN_ROUTES.has(splitPath(targetOf(request, env)).path)) {
      this.metrics.countError(codeOf(error));
    }
    return failureResponse(error, request.method);
  }

  /** @throws {Problem} 401 or 403, unless an administrator has sent the call. */
  #authorize({ env, request }: Call): void {
    checkAccess(this.#tokens, headerOf(request, env, "authorization"), "admin");
  }

  /** Waits for the group of a request, and lets the admin app respond. */
  async #toAdmin(call: Call): Promise<Response> {
    const { env, group, path, request } = call;
    const isOfOther = path === "/explain" && group !== FIRST_GROUP;
    if (!STATE_ROUTES.includes(path) || isOfOther) await this.#groups.of(call);
    if (this.#admin === undefined) throw starting("the member");
    const body = request.method === "POST"
      ? await this.#bodies.read(request, env)
      : null;
    const response = await this.#admin.respond(call, body);
    if (!response.ok && request.method !== "HEAD" && !OPEN_ROUTES.has(path)) {
      this.metrics.countError((await response.clone().json()).error.code);
    }
    return response;
  }

  /** Returns the store of `/cluster/{id}`. */
  async #cluster(call: Call): Promise<KvStore> {
    const id = call.path.slice("/cluster/".length);
    if (!/^[1-9]\d{0,14}$/.test(id)) throw noSuchGroup(id);
    return await this.#groups.of({ ...call, group: Number(id) });
  }

  async #render(call: Call): Promise<Reply> {
    parametersOf(call, []);
    const request = new Request(call.request.url, {
      headers: call.request.headers,
    });
    const ofHost = await this.#admin?.respond({
      ...call,
      request,
      target: "/metrics",
    });
    const text = await this.metrics.render() + (await ofHost?.text() ?? "");
    return textResponse(text, "text/plain; version=0.0.4");
  }

  /**
   * Returns the highest result of `numberOf` for all groups, or 0 if there are
   * no groups.
   */
  #most(numberOf: (machine: KvMachine) => number): number {
    let most = 0;
    for (const { machine } of this.#stores.values()) {
      most = Math.max(most, numberOf(machine));
    }
    return most;
  }
}

/** Calls the handler of the request's method. */
async function dispatch(
  context: KvContext,
  handlers: Handlers<Handler>,
): Promise<Response> {
  const { raw: request } = context.req;
  const method = request.method === "HEAD" ? "GET" : request.method;
  for (const [name, handler] of handlers) {
    if (name === method) return responseOf(await handler(callOf(context)));
  }
  const names = handlers.map(([name]) => name === "GET" ? "GET, HEAD" : name);
  return otherMethod(
    request.method,
    pathOf(context.req.path),
    names.join(", "),
  );
}

function callOf({ env, req: { raw: request } }: KvContext): Call {
  const target = targetOf(request, env);
  return { request, env, target, ...splitPath(target) };
}

function envOf(env: unknown): RequestEnv | undefined {
  return typeof env === "object" && env !== null ? env : undefined;
}
