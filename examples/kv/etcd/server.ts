/**
 * A server for etcd clients. gRPC and the JSON gateway share one port.
 *
 * @module
 */
import type { Server as HttpServer } from "node:http";
import { createServer, type Server, type Socket } from "node:net";
import { type SecureContext, TLSSocket } from "node:tls";
import {
  detectHttpVersion,
  type Http2Connection,
  keepAccepting,
} from "@balsa/raft/internal";
import { Api, type ApiOptions } from "./api.ts";
import { Clients } from "./clients.ts";
import { createGateway } from "./gateway.ts";
import { serveGrpc } from "./grpc.ts";

/** Settings of an {@linkcode EtcdServer}. */
export interface EtcdServerOptions extends ApiOptions {
  /** The host name or IP address to listen on. */
  readonly host: string;
  /** The port. 0 selects a free one. */
  readonly port: number;
  /**
   * Returns the certificate for a new connection. Default: none, so the server
   * uses no TLS.
   */
  readonly tls?: (() => SecureContext) | undefined;
  /**
   * Maximum number of connections. When the limit is reached, a new connection
   * replaces the connection that has had no calls for the longest time. If all
   * connections have calls, the server closes the new connection.
   *
   * @default {10_000}
   */
  readonly maxConnections?: number | undefined;
}

/** Time limit for the TLS handshake and the first bytes of a client. */
const FIRST_BYTES_MS = 10_000;
/** Time without data after which the system checks a connection. */
const KEEP_ALIVE_MS = 60_000;
/** Time limit for running calls when the server closes. */
const GRACE_MS = 1_000;

/** Handles etcd clients on one port. Closes when its group stops. */
export class EtcdServer {
  /** The port on which the server listens. */
  readonly port: number;
  readonly #listener: Server;
  readonly #api: Api;
  readonly #connections: EtcdConnections;
  #closed: Promise<void> | undefined;

  private constructor(
    listener: Server,
    api: Api,
    connections: EtcdConnections,
  ) {
    const bound = listener.address();
    this.port = typeof bound === "object" && bound !== null ? bound.port : 0;
    this.#listener = listener;
    this.#api = api;
    this.#connections = connections;
  }

  /** Starts a server. Rejects if it cannot listen on the address. */
  static async listen(options: EtcdServerOptions): Promise<EtcdServer> {
    const { host, maxConnections, port, tls } = options;
    const api = new Api(options);
    const connections = new EtcdConnections(api, maxConnections);
    const listener = createServer(
      {
        noDelay: true,
        allowHalfOpen: true,
        // Detects clients that disappear while they watch.
        keepAlive: true,
        keepAliveInitialDelay: KEEP_ALIVE_MS,
      },
      (socket) => {
        connections.accept(socket, tls);
      },
    );
    try {
      await new Promise<void>((resolve, reject) => {
        listener.once("error", reject);
        listener.listen({ host, port }, resolve);
      });
    } catch (error) {
      api.close();
      throw error;
    }
    listener.on("error", () => {});
    keepAccepting(listener);
    const server = new EtcdServer(listener, api, connections);
    // Otherwise, clients would wait for events that never come.
    void options.group.closed.then(() => server.close());
    return server;
  }

  /** Ends all streams, waits briefly for running calls, and closes the port. */
  close(): Promise<void> {
    this.#closed ??= new Promise((resolve) => {
      this.#listener.close(() => resolve());
      this.#api.close();
      this.#connections.close();
    });
    return this.#closed;
  }
}

/** The connections of a server. */
class EtcdConnections {
  readonly #api: Api;
  readonly #gateway: HttpServer;
  readonly #grpc = new Set<Http2Connection>();
  readonly #clients: Clients;

  constructor(api: Api, maxConnections: number | undefined) {
    this.#api = api;
    this.#clients = new Clients({ maxConnections });
    this.#gateway = createGateway(api, this.#clients);
    // The HTTP server checks its time limits only after this event.
    this.#gateway.emit("listening");
  }

  accept(socket: Socket, tls: (() => SecureContext) | undefined): void {
    // Refuse clients until the member has joined its group, as etcd does.
    // Before that, clients would get old data, or an error because the member
    // knows no leader.
    if (!this.#api.hasJoined()) return void socket.destroy();
    const timer = setTimeout(() => socket.destroy(), FIRST_BYTES_MS);
    socket.on("error", () => socket.destroy());
    socket.once("close", () => clearTimeout(timer));
    let plain = socket;
    if (tls !== undefined) {
      plain = new TLSSocket(socket, {
        isServer: true,
        secureContext: tls(),
        // Clients of gRPC offer only HTTP/2. Other clients use the gateway,
        // which supports only HTTP/1.1. So HTTP/1.1 comes first.
        ALPNProtocols: ["http/1.1", "h2"],
      });
      plain.on("error", () => socket.destroy());
      plain.once("close", () => socket.destroy());
    }
    this.#clients.add(plain, socket);
    detectHttpVersion(plain, (version) => {
      clearTimeout(timer);
      if (socket.destroyed) return;
      if (version === 2) this.#serveGrpc(plain, socket);
      else this.#gateway.emit("connection", plain);
    });
  }

  #serveGrpc(plain: Socket, socket: Socket): void {
    const connection = serveGrpc(this.#api, plain, this.#clients);
    this.#grpc.add(connection);
    socket.once("close", () => this.#grpc.delete(connection));
  }

  /**
   * Closes idle connections immediately, and busy connections when their calls
   * have ended.
   */
  close(): void {
    for (const connection of this.#grpc) connection.close();
    this.#gateway.closeIdleConnections();
    setTimeout(() => this.#clients.close(), GRACE_MS).unref();
  }
}
