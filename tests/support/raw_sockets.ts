/** Raw sockets for tests. They use `node:net` on every runtime. */
import { connect, createServer, type Server, type Socket } from "node:net";
import { connect as connectTls, type ConnectionOptions } from "node:tls";
import { parseAddress } from "../../transports/link/channel.ts";

/**
 * A connection that records the received data. Its errors do not fail a test.
 */
export class RawSocket {
  readonly #socket: Socket;
  readonly #closed: Promise<void>;
  #received = new Uint8Array(0);
  #woken: () => void = () => {};

  private constructor(socket: Socket) {
    this.#socket = socket;
    socket.on("error", () => {});
    // Send each piece immediately, so that the receiver gets them separately.
    socket.setNoDelay(true);
    socket.on("data", (chunk: Uint8Array) => {
      const joined = new Uint8Array(this.#received.length + chunk.length);
      joined.set(this.#received);
      joined.set(chunk, this.#received.length);
      this.#received = joined;
      this.#woken();
    });
    this.#closed = new Promise((resolve) => {
      socket.once("close", () => {
        resolve();
        this.#woken();
      });
    });
  }

  /**
   * Connects to an address, with TLS if `tls` is given. Rejects if the
   * connection is refused.
   */
  static open(address: string, tls?: ConnectionOptions): Promise<RawSocket> {
    const at = { ...parseAddress(address) };
    return new Promise((resolve, reject) => {
      const socket = tls === undefined
        ? connect(at)
        : connectTls({ ...tls, ...at });
      socket.once("error", reject);
      socket.once(tls === undefined ? "connect" : "secureConnect", () => {
        socket.off("error", reject);
        resolve(new RawSocket(socket));
      });
    });
  }

  /** Sends raw bytes. */
  write(bytes: Uint8Array): void {
    this.#socket.write(bytes);
  }

  /**
   * Waits for the first `count` bytes. Returns fewer if the connection closes.
   */
  async read(count: number): Promise<Uint8Array> {
    while (this.#received.length < count && !this.#socket.destroyed) {
      await new Promise<void>((resolve) => {
        this.#woken = resolve;
      });
    }
    return this.#received.slice(0, count);
  }

  /** Resolves when either side has closed the connection. */
  closed(): Promise<void> {
    return this.#closed;
  }

  /** Closes the connection. */
  destroy(): Promise<void> {
    this.#socket.destroy();
    return this.#closed;
  }
}

/** A listener whose connections the test handles. */
export class RawListener {
  readonly #server: Server;
  readonly #sockets = new Set<Socket>();
  readonly address: string;
  /** Number of accepted connections. */
  accepted = 0;
  /** Called with each received chunk. */
  onData: (socket: Socket, bytes: Uint8Array) => void = () => {};

  private constructor(server: Server, address: string) {
    this.#server = server;
    this.address = address;
    server.on("connection", (socket) => {
      this.accepted++;
      this.#sockets.add(socket);
      socket.on("error", () => {});
      socket.on("close", () => this.#sockets.delete(socket));
      socket.on("data", (bytes: Uint8Array) => this.onData(socket, bytes));
    });
  }

  /** Listens on a free port of this machine. */
  static open(): Promise<RawListener> {
    const server = createServer();
    return new Promise((resolve, reject) => {
      server.once("error", reject);
      server.listen(0, "127.0.0.1", () => {
        const at = server.address();
        const port = typeof at === "object" && at !== null ? at.port : 0;
        resolve(new RawListener(server, `127.0.0.1:${port}`));
      });
    });
  }

  /** Closes the listener and all its connections. */
  close(): Promise<void> {
    return new Promise((resolve) => {
      this.#server.close(() => resolve());
      for (const socket of this.#sockets) socket.destroy();
    });
  }
}
