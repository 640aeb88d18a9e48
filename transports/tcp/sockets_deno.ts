/**
 * TCP sockets with Deno's own API. Its throughput is 50 % higher than that of
 * Deno's `node:net`.
 *
 * @module
 */
import { isIP } from "node:net";
import { formatHostPort } from "../../src/codec/kinds/address.ts";
import { unlessAborted } from "../../src/util/aborts.ts";
import { messageOf } from "../../src/contracts/errors.ts";
import {
  type ByteChannel,
  DialError,
  type ListenEvents,
  type Listening,
  parseAddress,
  type SocketFactory,
} from "../link/channel.ts";
import { mayUseAddresses, names } from "../node/names.ts";
import { sleep } from "../../src/util/timers.ts";

/**
 * Initial size of the read buffer. It fits any handshake, yet keeps
 * unauthenticated connections cheap.
 */
const FIRST_READ_BYTES = 8 << 10;
/** Size of the read buffer for connections with more data. */
const READ_BYTES = 64 << 10;

/**
 * The listener yields after this many accepts, so that a flood of connections
 * cannot delay heartbeats.
 */
const MAX_ACCEPTED = 16;

export const denoSockets: SocketFactory = { dial, listen };

async function dial(
  address: string,
  signal: AbortSignal,
): Promise<ByteChannel> {
  const { host, port } = parseAddress(address);
  try {
    const hostname = await resolve(host, signal);
    const connection = await Deno.connect({ hostname, port, signal });
    if (!signal.aborted) return new DenoChannel(connection);
    connection.close();
  } catch (error) {
    const refused = error instanceof Deno.errors.ConnectionRefused;
    throw new DialError(messageOf(error), { refused });
  }
  throw signal.reason;
}

/**
 * Returns the IP address of a host if the host has exactly one and the process
 * may connect to any address. Otherwise returns the name.
 */
async function resolve(host: string, signal: AbortSignal): Promise<string> {
  if (isIP(host) !== 0 || !mayUseAddresses()) return host;
  const [first, ...more] = await unlessAborted(names.find(host), signal);
  // Given a name, Deno tries all its addresses in parallel. If there is only
  // one, pass it directly to avoid a second lookup, which can hang on a dead
  // name server.
  return first === undefined || more.length > 0 ? host : first.address;
}

// deno-lint-ignore require-await -- errors must become rejections
async function listen(
  address: string,
  events: ListenEvents,
): Promise<Listening> {
  const { host, port } = parseAddress(address);
  const listener = Deno.listen({ hostname: host, port });
  const accepting = acceptAll(listener, events);
  return {
    async close(): Promise<void> {
      closeQuietly(listener);
      await accepting;
    },
  };
}

async function acceptAll(
  listener: Deno.TcpListener,
  events: ListenEvents,
): Promise<void> {
  for (let count = 1;; count++) {
    try {
      events.accept(new DenoChannel(await listener.accept()));
      if (count % MAX_ACCEPTED === 0) await sleep(0);
    } catch (error) {
      if (error instanceof Deno.errors.BadResource) return;
      if (error instanceof Deno.errors.Interrupted) return;
      // The process has no free file descriptor, or the peer left before it was
      // accepted. Keep listening. The pause avoids a busy loop.
      await sleep(10);
    }
  }
}

function closeQuietly(resource: { close(): void }): void {
  try {
    resource.close();
  } catch {
    // The resource is already closed.
  }
}

class DenoChannel implements ByteChannel {
  readonly remote: string;
  readonly #connection: Deno.TcpConn;
  #buffer = new Uint8Array(FIRST_READ_BYTES);
  /** True if the last read has filled the buffer. */
  #isFull = false;

  constructor(connection: Deno.TcpConn) {
    this.#connection = connection;
    const { hostname, port } = connection.remoteAddr;
    this.remote = formatHostPort({ host: hostname, port });
    try {
      // Nagle's algorithm would delay small frames.
      connection.setNoDelay(true);
    } catch {
      // The peer has already disconnected. The first `read` shows that.
    }
  }

  async read(): Promise<Uint8Array | null> {
    if (this.#isFull && this.#buffer.length < READ_BYTES) {
      this.#buffer = new Uint8Array(READ_BYTES);
    }
    const count = await this.#connection.read(this.#buffer);
    this.#isFull = count === this.#buffer.length;
    return count === null ? null : this.#buffer.subarray(0, count);
  }

  async write(bytes: Uint8Array): Promise<void> {
    let at = await this.#connection.write(bytes);
    while (at < bytes.length) {
      at += await this.#connection.write(bytes.subarray(at));
    }
  }

  async end(): Promise<void> {
    try {
      await this.#connection.closeWrite();
    } catch {
      // The peer has already closed the connection.
    }
    this.destroy();
  }

  destroy(): void {
    closeQuietly(this.#connection);
  }
}
