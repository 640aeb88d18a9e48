/**
 * A server for etcd clients. gRPC and the JSON gateway share one port.
 *
 * @module
 */
import { type HttpServer, listen } from "../http/listen.ts";
import type { PortTlsOptions } from "../http/tls.ts";
import { Api, type ApiOptions } from "./api.ts";
import { type ClientBudgets, createBudgets } from "./clients.ts";
import { createGateway } from "./gateway.ts";
import { serveGrpc } from "./grpc.ts";

/**
 * Settings of an {@linkcode EtcdServer}. With both `clientCa` and
 * `authenticate`, a client needs a certificate and a password.
 */
export interface EtcdServerOptions extends ApiOptions, PortTlsOptions {
  /** The host name or IP address to listen on. */
  readonly host: string;
  /**
   * Without `authenticate`, HTTP requests other than health checks need one of
   * these names, an IP address or `localhost` in their `Host` header.
   *
   * @default {[]}
   */
  readonly hostNames?: readonly string[] | undefined;
  /** The port. 0 selects a free one. */
  readonly port: number;
  /**
   * Maximum number of connections. At the limit, a new connection evicts the
   * one that has been idle longest, or is closed if all are busy.
   *
   * @default {10_000}
   */
  readonly maxConnections?: number | undefined;
  /** The listen backlog. @default {511} */
  readonly maxWaiting?: number | undefined;
}

/** Time limit for running calls when the server closes. */
const GRACE_MS = 1_000;

/** Handles etcd clients on one port. Closes when its group stops. */
export class EtcdServer {
  readonly port: number;
  readonly connections: HttpServer["connections"];
  readonly #server: HttpServer;
  readonly #api: Api;
  #closed: Promise<void> | undefined;

  private constructor(server: HttpServer, api: Api) {
    this.port = server.address.port;
    this.connections = server.connections;
    this.#server = server;
    this.#api = api;
  }

  /**
   * Starts a server. Rejects if it cannot listen on the address, or if
   * `clientCa` is set without `tls`.
   */
  static async listen(options: EtcdServerOptions): Promise<EtcdServer> {
    const api = new Api(options);
    try {
      const port = await openPort(api, options, createBudgets());
      const server = new EtcdServer(port, api);
      // Close with the group, or clients would wait for events that never come.
      void options.group.closed.then(() => server.close());
      return server;
    } catch (error) {
      api.close();
      throw error;
    }
  }

  /**
   * Returns the metrics of the calls and watches, in the Prometheus text
   * format.
   */
  renderMetrics(): Promise<string> {
    return this.#api.metrics.render();
  }

  /** Ends all streams, waits briefly for running calls, and closes the port. */
  close(): Promise<void> {
    this.#api.close();
    return this.#closed ??= this.#server.close(GRACE_MS);
  }
}

/** Serves an API with gRPC and with the JSON gateway. */
export function openPort(
  api: Api,
  {
    authenticate,
    clientCa,
    host,
    hostNames = [],
    maxConnections = 10_000,
    maxWaiting,
    onRefused,
    port,
    tls,
  }: Omit<
    EtcdServerOptions,
    Exclude<keyof ApiOptions, "authenticate">
  >,
  budgets: ClientBudgets,
): Promise<HttpServer> {
  const gateway = createGateway(api, budgets, authenticate ? null : hostNames);
  return listen({ host, port }, gateway, {
    tls,
    clientCa,
    onRefused,
    maxConnections,
    maxWaiting,
    admitsHealthChecks: false,
    // As in etcd, a member refuses clients until it has joined its group. Until
    // then, it could offer only stale data or "no leader" errors.
    isReady: () => api.hasJoined(),
    serveHttp2: (socket, beginCall) =>
      serveGrpc(socket, { api, beginCall, budgets }),
  });
}
