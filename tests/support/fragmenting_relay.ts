/**
 * A TCP relay that delivers data in pieces, as a real network does. Over the
 * loopback interface a request otherwise arrives whole, which hides code that
 * takes one chunk for one message.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { connect, createServer, type Server, type Socket } from "node:net";
import { performance } from "node:perf_hooks";
import { Writable } from "node:stream";
import { setImmediate, setTimeout } from "node:timers/promises";
import { parseAddress } from "../../transports/link/channel.ts";
import { Random } from "./random.ts";

/** Twice the size of the read buffers of Deno and Node. */
const MAX_PIECE_BYTES = 128 << 10;

/** Options of {@linkcode FragmentingRelay.open}. */
export interface RelayOptions {
  /** Determines the sequence of sizes and gaps of each connection. */
  readonly seed: number;
}

/** Listens on a free port, and relays each connection to and from a target. */
export class FragmentingRelay {
  readonly #server: Server;
  readonly #random: Random;
  readonly #sockets = new Set<Socket>();
  readonly #writers = new Set<FragmentingWriter>();
  /** The `host:port` that clients connect to. */
  readonly address: string;
  /** The `host:port` that new connections are relayed to. */
  target: string;
  /** Bytes relayed in both directions. Shows that traffic took this route. */
  relayedBytes = 0;

  private constructor(server: Server, target: string, seed: number) {
    const at = server.address();
    if (typeof at !== "object" || at === null) throw new Error("Not listening");
    this.address = `127.0.0.1:${at.port}`;
    this.target = target;
    this.#server = server;
    this.#random = new Random(seed);
    server.on("connection", (client) => {
      const upstream = connect({
        ...parseAddress(this.target),
        allowHalfOpen: true,
      });
      this.#forward(client, upstream);
      this.#forward(upstream, client);
    });
  }

  static open(
    target: string,
    { seed }: RelayOptions,
  ): Promise<FragmentingRelay> {
    const server = createServer({ allowHalfOpen: true });
    return new Promise((resolve, reject) => {
      server.once("error", reject);
      server.listen(0, "127.0.0.1", () => {
        resolve(new FragmentingRelay(server, target, seed));
      });
    });
  }

  /** Closes the listener and all connections, and leaves no timer behind. */
  async close(): Promise<void> {
    const closed = new Promise((resolve) => this.#server.close(resolve));
    for (const socket of this.#sockets) socket.destroy();
    await Promise.all([closed, ...[...this.#writers].map((it) => it.idle)]);
  }

  #forward(from: Socket, to: Socket): void {
    const writer = new FragmentingWriter(to, this.#random.below(2 ** 32));
    this.#sockets.add(from);
    this.#writers.add(writer);
    writer.on("close", () => this.#writers.delete(writer));
    // Nagle's algorithm would join the small pieces again.
    from.setNoDelay(true);
    from.on("data", (chunk: Uint8Array) => this.relayedBytes += chunk.length);
    from.on("error", () => {});
    from.on("close", () => {
      this.#sockets.delete(from);
      // What arrived before a reset, such as an error response, is delivered.
      if (writer.closed) to.destroy();
      else writer.end().on("close", () => to.destroy());
    });
    from.pipe(writer);
  }
}

/** Writes to a socket in pieces of random size, with random gaps. */
class FragmentingWriter extends Writable {
  readonly #socket: Socket;
  readonly #random: Random;
  /** Resolves when the current write has ended. */
  idle: Promise<void> = Promise.resolve();

  constructor(socket: Socket, seed: number) {
    super({ highWaterMark: 2 * MAX_PIECE_BYTES });
    this.#socket = socket;
    this.#random = new Random(seed);
  }

  /** Joins the chunks that have queued up, so a piece can span messages. */
  override _writev(chunks: { chunk: Uint8Array }[], done: () => void): void {
    const bytes = Buffer.concat(chunks.map(({ chunk }) => chunk));
    this.idle = this.#send(bytes).then(() => done());
  }

  override _final(done: () => void): void {
    if (this.#socket.destroyed) return done();
    this.#socket.once("close", done).end(() => {
      this.#socket.off("close", done);
      done();
    });
  }

  async #send(bytes: Uint8Array): Promise<void> {
    const socket = this.#socket;
    for (let at = 0; at < bytes.length && !socket.destroyed;) {
      const end = at + this.#drawSize(bytes.length - at);
      if (!socket.write(bytes.subarray(at, end))) await drained(socket);
      at = end;
      await this.#gap();
    }
  }

  /** Each order of magnitude is equally likely. */
  #drawSize(available: number): number {
    const size = Math.floor(MAX_PIECE_BYTES ** this.#random.next());
    // The end of a message is as delicate as its start: hold back a few bytes.
    const heldBack = this.#random.chance(0.25) ? 1 + this.#random.below(4) : 0;
    return Math.max(1, Math.min(size, available - heldBack));
  }

  async #gap(): Promise<void> {
    const kind = this.#random.next();
    const share = this.#random.next();
    if (kind < 0.5) return;
    if (kind > 0.9) return await setTimeout(1 + 2 * share);
    // Timers are too coarse for this. A receiver in this process runs meanwhile.
    const end = performance.now() + 0.6 * share ** 2;
    do await setImmediate(); while (performance.now() < end);
  }
}

/** Resolves when the socket accepts more data or has closed. */
function drained(socket: Socket): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      socket.off("drain", done).off("close", done);
      resolve();
    };
    socket.on("drain", done).on("close", done);
  });
}
