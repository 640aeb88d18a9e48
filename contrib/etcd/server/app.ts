/**
 * The HTTP interface of one member. Assembles the Hono app from the middleware
 * and routes in `../http/`.
 *
 * @module
 */
import type { GroupHost } from "@balsa/raft";
import { Traffic } from "@balsa/raft/admin";
import type { Catalog, StartedGroup } from "@balsa/raft/catalog";
import type { KvMachine } from "@balsa/raft/machines/kv";
import { OpenAPIHono } from "@hono/zod-openapi";
import { Hono } from "hono";
import * as z from "zod";
import {
  type AccessTokens,
  describeRoutes,
  GROUP_PARAMETER,
  otherMethod,
  refuseOtherMethods,
  respondToError,
  returns,
  streams,
} from "../internal/server.ts";
import { beforeAdmin, countTraffic, createAdmin } from "../http/admin.ts";
import { batches } from "../http/batch.ts";
import { type BodyLimits, BodyReader } from "../http/body.ts";
import { clusterKeys, clusters } from "../http/clusters.ts";
import type { KvEnv, Services } from "../http/context.ts";
import { GroupStores, starting } from "../http/group_stores.ts";
import { keys } from "../http/keys.ts";
import { leases } from "../http/leases.ts";
import type { RequestEnv } from "../http/listen.ts";
import { locks } from "../http/locks.ts";
import { Metrics } from "../http/metrics.ts";
import { guard, refuseUnknownRoute } from "../http/middleware.ts";
import { Routes } from "../http/routes.ts";
import type { KvGroup } from "../http/store.ts";
import { getPath } from "../http/target.ts";
import { transactions } from "../http/txn.ts";
import { Watches, type WatchLimits } from "../http/watch.ts";
import { watches } from "../http/watch_routes.ts";
import { ETCD_PATH } from "./etcd.ts";

/** Settings of {@linkcode KvApp}. */
export interface KvAppOptions extends BodyLimits, WatchLimits {
  /** How long a request waits for a leader and a quorum, in milliseconds. */
  readonly timeoutMs: number;
  /** Name of the deployment. Default: unknown. */
  readonly deployment?: string | undefined;
  /**
   * Host names of this server. Without a client token, all requests except
   * health checks need one of them, an IP address or `localhost`.
   */
  readonly hostNames?: readonly string[] | undefined;
  /**
   * The tokens that clients must send as `Authorization: Bearer <token>`.
   * Default: none, so every client may change the cluster.
   */
  readonly tokens?: AccessTokens | undefined;
  /** Disables backups and cluster changes. Only for a server without tokens. */
  readonly refusesAdmin?: boolean | undefined;
}

const ALL_METHODS = "GET, HEAD, PUT, POST, DELETE, OPTIONS";
const PROMETHEUS = "text/plain; version=0.0.4";

/** The routes that exist for each group. */
const ofGroup = new OpenAPIHono<KvEnv>()
  .route("/", keys)
  .route("/", transactions)
  .route("/", batches)
  .route("/", watches)
  .route("/", leases)
  .route("/", locks);

/** The routes of the store. Without a prefix, they serve the first group. */
const api = new OpenAPIHono<KvEnv>()
  .route("/", ofGroup)
  .route(`/groups/:${GROUP_PARAMETER}`, ofGroup)
  .route("/", clusters)
  .route("/", clusterKeys);

/**
 * The HTTP interface of one member. Requests that need a group wait until it is
 * attached. They get 503 if that takes longer than the timeout.
 */
export class KvApp {
  /**
   * The metrics of the server. {@linkcode renderMetrics} adds those of the
   * host.
   */
  readonly metrics: Metrics = new Metrics();
  /** The URL of this member for etcd clients, or `null`. */
  etcdUrl: string | null = null;
  /** Returns the metrics of the etcd clients, if the member serves them. */
  etcdMetrics: (() => Promise<string>) | undefined;
  readonly #timeoutMs: number;
  readonly #services: Services;
  readonly #traffic = new Traffic();
  readonly #closing = new AbortController();
  /**
   * The admin app needs the host, which starts only after it has read its log.
   */
  #admin: Hono | undefined;
  #app: Hono<KvEnv>;

  constructor(options: KvAppOptions) {
    const { deployment, hostNames = [], timeoutMs, tokens = {} } = options;
    const groups = new GroupStores(timeoutMs, deployment);
    const watches = new Watches(options);
    this.#timeoutMs = timeoutMs;
    this.#services = {
      bodies: new BodyReader(options),
      closing: this.#closing.signal,
      groups,
      hostNames,
      refusesAdmin: options.refusesAdmin ?? false,
      tokens,
      watches,
    };
    this.#app = this.#createApp(new Hono().all("*", () => {
      throw starting();
    }));
    const most = (name: "bytes" | "maxBytes") =>
      [...groups.running.values()]
        .reduce((most, { machine }) => Math.max(most, machine[name]), 0);
    this.metrics.add({
      name: "balsa_kv_watches",
      type: "gauge",
      help: "Clients watching for changes.",
      read: () => watches.count,
    }, {
      name: "balsa_kv_lock_waiters",
      type: "gauge",
      help: "Clients waiting for a lock.",
      read: () => watches.lockCount,
    }, {
      name: "balsa_kv_store_bytes",
      type: "gauge",
      help: "Memory used by the keys and values of the largest group.",
      read: () => most("bytes"),
    }, {
      name: "balsa_kv_store_limit_bytes",
      type: "gauge",
      help: "Value of `balsa_kv_store_bytes` at which a group is full.",
      read: () => most("maxBytes"),
    });
  }

  /** The routes as Hono has registered them. */
  get routes(): Hono["routes"] {
    return this.#app.routes;
  }

  /** Handles a request; never throws. */
  readonly fetch = async (
    request: Request,
    env?: RequestEnv,
  ): Promise<Response> =>
    await this.#app.fetch(request, { ...this.#services, ...env });

  /** Adds the admin routes, which work even before the member has started. */
  serve(host: GroupHost): void {
    if (this.#admin !== undefined) return;
    const options = { timeoutMs: this.#timeoutMs, traffic: this.#traffic };
    this.#admin = createAdmin(host, this.#services, options);
    this.#app = this.#createApp(this.#admin);
  }

  /** Attaches the first group, which stores the catalog. */
  attach(catalog: Catalog<KvGroup>, machine: KvMachine): void {
    this.serve(catalog.member.host);
    this.#services.groups.addFirst(catalog, machine);
  }

  /** Serves a group of the catalog until it is deleted. */
  attachGroup(
    { machine, member, name, signal }: StartedGroup<KvGroup, KvMachine>,
  ): void {
    const { groups, watches } = this.#services;
    groups.add(Number(name), member, machine);
    // The catalog deletes a group before it starts another one with its name.
    signal.addEventListener("abort", () => {
      groups.running.delete(Number(name));
      watches.end(machine);
    });
  }

  /** Returns the metrics of the server and of the host, for Prometheus. */
  async renderMetrics(): Promise<string> {
    const [token = ""] = this.#services.tokens.client?.() ?? [];
    const headers = { authorization: `Bearer ${token}` };
    const ofHost = await this.#admin?.request("/metrics", { headers });
    const parts = [this.metrics.render(), this.etcdMetrics?.(), ofHost?.text()];
    return (await Promise.all(parts)).join("");
  }

  /**
   * Ends watches and lock waits. Call it at the start of a shutdown, which
   * these long-lived requests would otherwise hold up.
   */
  close(): void {
    this.#closing.abort();
    this.#services.watches.close();
  }

  #createApp(admin: Hono): Hono<KvEnv> {
    const app = new Hono<KvEnv>({ getPath });
    app.use(async (c, next) => {
      const startedAt = performance.now();
      await next();
      const ms = performance.now() - startedAt;
      this.metrics.count(c, ms);
      countTraffic(this.#traffic, c, ms);
    });
    app.use(guard);
    // Load balancers send `OPTIONS *` to check that a server is running.
    app.options("/:all{[*]}", () => otherMethod("OPTIONS", "*", ALL_METHODS));
    // The first route that responds wins, so ours replace those of the admin
    // app.
    app.route("/", api);
    app.route("/", this.#ownRoutes(admin));
    app.route("/", beforeAdmin);
    app.route("/", admin);
    app.notFound(refuseUnknownRoute);
    return app.onError(respondToError);
  }

  /**
   * Returns the routes that describe this process. They work without a host.
   */
  #ownRoutes(admin: Hono): Routes {
    const own = new Routes();
    for (const path of ["/healthz", "/livez"]) {
      own.define({
        method: "get",
        path,
        summary: "Succeeds as long as the process is alive",
        security: [],
        responses: returns(z.object({ alive: z.boolean() })),
      }, (c) => c.json({ alive: true }, 200));
    }
    own.define({
      method: "get",
      path: "/metrics",
      summary: "Returns the metrics of the server, the host and the process",
      responses: streams(PROMETHEUS),
    }, async (c) => {
      const text = await this.renderMetrics();
      return c.body(text, 200, { "content-type": PROMETHEUS });
    });
    own.define({
      method: "get",
      path: ETCD_PATH,
      summary: "Returns this member's URL for etcd clients",
      responses: returns(z.object({ url: z.string().nullable() })),
    }, (c) => c.json({ url: this.etcdUrl }, 200));
    let document: object | undefined;
    own.define({
      method: "get",
      path: "/openapi.json",
      summary: "Returns the OpenAPI document",
      security: [],
      responses: streams("application/json"),
    }, (c) => {
      if (admin !== this.#admin) throw starting();
      // In the document, the last description of a route wins.
      return c.json(
        document ??= describeRoutes(
          new OpenAPIHono().route("/", admin).route("/", own).route("/", api),
          "Key-value server",
        ),
      );
    });
    refuseOtherMethods(own);
    return own;
  }
}
