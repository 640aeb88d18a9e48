/**
 * Serves inbound connections. It checks their handshakes, limits their number
 * and closes dead ones.
 *
 * @module
 */
import { MIN_BYTES_PER_MS } from "../../src/contracts/envelopes.ts";
import { messageOf, RaftError } from "../../src/contracts/errors.ts";
import {
  decodeControl,
  decodeEnvelopes,
  encodeControlFrame,
  FRAME_KIND,
} from "../../src/codec/wire.ts";
import type { Hello } from "../../src/codec/wire_control.ts";
import { receiveSnapshot } from "./bulk.ts";
import { ByteBudget, type Frame, FrameReader } from "./frame_reader.ts";
import {
  checkHello,
  type HandshakeResult,
  readHello,
  refuse,
  toRefusal,
} from "./handshake.ts";
import { SecretAcceptor } from "./secret.ts";
import { Ticker } from "../../src/util/timers.ts";
import type { TransportHandler } from "../../src/contracts/transport.ts";
import {
  type ByteChannel,
  type RefusalCode,
  respondToHello,
} from "./channel.ts";
import type { LinkContext } from "./outbound.ts";
import { Handshakes } from "./timing.ts";

/** Number of periodic checks after which a silent connection is closed. */
const MAX_SILENT_SWEEPS = 2;

/**
 * The share of the connections and of the receive memory that one host may use.
 */
const HOST_RATIO = 1 / 4;
/**
 * Lower bound on the per-host connection limit. It leaves room for the dead
 * connections that linger on a flapping network.
 */
const MIN_PER_HOST = 16;

/** The parts of the transport that inbound connections use. */
export interface InboundContext extends LinkContext {
  readonly handler: TransportHandler;
  /** Called when a peer has proved that it is alive. */
  readonly contact: (address: string) => void;
  /** Called when a peer's last connection for messages has ended. */
  readonly lost: (address: string) => void;
  /**
   * Reloads the credentials, and closes connections to peers that are no longer
   * trusted.
   */
  readonly review: () => void;
  /** Returns true if `review` has anything to check. */
  readonly needsReview: () => boolean;
}

/** One inbound connection. */
interface InboundConnection {
  /** Replaced when the peer has proved that it knows the shared secret. */
  channel: ByteChannel;
  reader: FrameReader;
  /**
   * Address from the peer's hello. `undefined` before the hello is accepted.
   */
  address: string | undefined;
  /**
   * Number of periodic checks since the last data. Only counted for connections
   * in `#listening`.
   */
  silentSweeps: number;
  /** Content of the latest ping, which pongs echo. */
  position: number;
  /** True while a pong is being written. */
  isResponding: boolean;
  /** True if a pong must follow the one that is being written. */
  owesPong: boolean;
  /** Time of the latest pong. */
  respondedAtMs: number;
  /** Set if this host closed the connection during the handshake. */
  cause: { code: RefusalCode; reason: string } | undefined;
}

/** Serves all inbound connections of a transport. */
export class Inbound {
  readonly #context: InboundContext;
  /** All open connections. */
  readonly #open = new Set<InboundConnection>();
  /** Connections without an accepted hello. */
  readonly #handshakes: Handshakes<InboundConnection>;
  /**
   * Connections for messages and probes. `#sweep` closes them if the peer is silent.
   * Snapshot transfers detect silent peers themselves.
   */
  readonly #listening = new Set<InboundConnection>();
  readonly #acceptor: SecretAcceptor;
  readonly #sweeper: Ticker;
  #closed = false;

  constructor(context: InboundContext) {
    this.#context = context;
    this.#handshakes = new Handshakes(
      context.config,
      (connection, code) => this.#drop(connection, code),
    );
    this.#acceptor = new SecretAcceptor(context.secretChannels);
    const { clock, keepaliveMs, maxMissedPings } = context.config;
    this.#sweeper = new Ticker({
      clock,
      tickMs: keepaliveMs * maxMissedPings,
      onTick: () => this.#sweep(),
    });
    this.scheduleSweeps();
  }

  /** Runs the periodic check only while there is something to check. */
  scheduleSweeps(): void {
    const isNeeded = this.#open.size > 0 || this.#context.needsReview();
    if (isNeeded && !this.#closed) this.#sweeper.start();
    else this.#sweeper.stop();
  }

  /** Starts to serve a connection. */
  accept(channel: ByteChannel): void {
    const { config, budget, tasks } = this.#context;
    if (this.#closed) return channel.destroy();
    if (this.#open.size >= config.maxInbound) {
      channel.destroy();
      return this.refused(
        channel.remote,
        "tooManyConnections",
        `Cannot accept a connection: ${this.#open.size} connections are already open, which is the limit`,
      );
    }
    const connection: InboundConnection = {
      channel,
      reader: new FrameReader(channel, budget),
      address: undefined,
      silentSweeps: 0,
      position: 0,
      isResponding: false,
      owesPong: false,
      respondedAtMs: config.clock.now(),
      cause: undefined,
    };
    this.#open.add(connection);
    this.scheduleSweeps();
    tasks.start(this.#serve(connection));
  }

  /** Reports a refused connection or frame. */
  refused(
    remote: string,
    code: RefusalCode,
    reason: string,
    address?: string,
  ): void {
    const { config, handler } = this.#context;
    const advice = code === "wrongSecret" ? config.secretAdvice?.() : "";
    handler.refused(remote, code, reason + (advice ?? ""), address);
  }

  /** Closes all connections. The tasks that serve them end soon afterwards. */
  close(): void {
    this.#closed = true;
    this.#sweeper.stop();
    for (const { channel } of this.#open) channel.destroy();
  }

  /** Closes a connection that has exceeded a limit of `#handshakes`. */
  #drop(connection: InboundConnection, code: RefusalCode): void {
    const why = code === "handshakeTimeout"
      ? `no hello within ${this.#context.config.handshakeTimeoutMs} ms`
      : "too many connections have sent no hello";
    connection.cause = { code, reason: `Cannot accept a connection: ${why}` };
    connection.channel.destroy();
  }

  async #serve(connection: InboundConnection): Promise<void> {
    try {
      const hello = await this.#greet(connection);
      if (hello === undefined) return;
      if (hello.purpose === "messages") {
        await this.#listen(connection, hello);
      } else if (hello.purpose === "probe") {
        this.#context.probes.noteAttempt("from", hello.address);
        await this.#listen(connection, hello);
      } else if (hello.purpose === "snapshot") {
        await receiveSnapshot(this.#context, connection, hello);
      } else {
        await connection.channel.end();
      }
    } catch (error) {
      this.#report(connection, error);
    } finally {
      this.#open.delete(connection);
      this.scheduleSweeps();
      connection.reader.dispose();
      connection.channel.destroy();
    }
  }

  /**
   * Reports why this host refused or closed a connection. Does not report a
   * connection that broke.
   */
  #report(
    { address, cause, channel }: InboundConnection,
    error: unknown,
  ): void {
    if (this.#closed) return;
    const { remote } = channel;
    if (cause !== undefined) {
      this.refused(remote, cause.code, cause.reason, address);
    } else if (error instanceof CallbackError) {
      this.refused(remote, "handlerFailed", error.message, address);
    } else {
      const refusal = toRefusal(error);
      if (refusal) this.refused(remote, refusal.code, refusal.message, address);
    }
  }

  /** Runs the handshake. Returns `undefined` if it fails. */
  async #greet(connection: InboundConnection): Promise<Hello | undefined> {
    const { config, contact } = this.#context;
    this.#handshakes.start(connection);
    try {
      const { hello, result } = await this.#evaluateHello(connection);
      if (result === undefined) return undefined;
      const { refusal, frame } = result;
      const { channel, reader } = connection;
      if (refusal !== null) {
        const { code, message } = refusal;
        this.refused(channel.remote, code, message, hello?.address);
      }
      await respondToHello(channel, frame, refusal?.code ?? null);
      if (refusal !== null || hello === undefined) return undefined;
      reader.maxBytes = config.maxFrameBytes;
      // `contact` restarts a slow outbound dial. Skip it for address queries,
      // which arrive every second and would keep that dial from ever finishing.
      if (hello.purpose !== "address") contact(hello.address);
      return hello;
    } finally {
      this.#handshakes.finish(connection);
    }
  }

  /** Reads and checks a hello. There is no result if the peer sent nothing. */
  async #evaluateHello(
    connection: InboundConnection,
  ): Promise<{ hello?: Hello; result: HandshakeResult | undefined }> {
    const { identity, config } = this.#context;
    // Keep the original channel: `#nextHello` may wrap it in one that cannot
    // check certificates.
    const { channel } = connection;
    try {
      const frame = await this.#nextHello(connection);
      if (frame === null) {
        if (connection.cause !== undefined) throw new DroppedError();
        if (!connection.reader.isMidFrame) return { result: undefined };
        throw new RaftError(
          "malformedFrame",
          "Cannot accept a connection: it ended during the hello",
        );
      }
      const hello = readHello(frame);
      const distrust = channel.checkPeer?.(hello.address) ?? null;
      const result = distrust === null
        ? checkHello(hello, identity, config.protocol)
        : refuse({ code: "wrongCertificate", message: distrust });
      const isAccepted = result.refusal === null;
      const overLimit = isAccepted
        ? this.#admit(connection, hello.address)
        : null;
      if (isAccepted && overLimit === null) channel.authenticated?.();
      return { hello, result: overLimit ?? result };
    } catch (error) {
      const refusal = toRefusal(error);
      if (refusal === undefined) throw error;
      return { result: refuse(refusal) };
    }
  }

  /**
   * Gives a connection its share of the memory for incomplete frames. Refuses
   * the connection if its host has too many connections. All ports of a server
   * count as one host, because a certificate does not contain a port.
   */
  #admit(
    connection: InboundConnection,
    address: string,
  ): HandshakeResult | null {
    const { budget, config } = this.#context;
    const host = hostOf(address);
    const others = [...this.#open].filter((other) =>
      other.address !== undefined && hostOf(other.address) === host
    );
    const most = Math.max(MIN_PER_HOST, config.maxInbound * HOST_RATIO);
    if (others.length >= most) {
      return refuse({
        code: "tooManyConnections",
        message: `${host} has ${others.length} connections already`,
      });
    }
    const bytes = Math.max(
      config.maxFrameBytes,
      config.maxReceiveBytes * HOST_RATIO,
    );
    connection.address = address;
    connection.reader.budget = others[0]?.reader.budget ??
      new ByteBudget(bytes, budget);
    return null;
  }

  /**
   * Reads the frame with the hello. If this host has shared secrets, the peer
   * must first prove that it knows one of them.
   */
  async #nextHello(connection: InboundConnection): Promise<Frame | null> {
    const { config: { secrets }, budget } = this.#context;
    const frame = await connection.reader.next();
    if (frame === null || secrets === undefined) return frame;
    const known = readSecrets(secrets);
    const channel = await this.#acceptor.accept(connection, frame, known);
    connection.channel = channel;
    connection.reader = new FrameReader(channel, budget);
    return await connection.reader.next();
  }

  async #listen(connection: InboundConnection, hello: Hello): Promise<void> {
    this.#listening.add(connection);
    try {
      await this.#receive(connection, hello);
    } finally {
      this.#listening.delete(connection);
      const hasOther = [...this.#listening].some(({ address }) =>
        address === hello.address
      );
      if (!hasOther) this.#context.lost(hello.address);
    }
  }

  /** Processes frames until the connection ends. */
  async #receive(connection: InboundConnection, hello: Hello): Promise<void> {
    const { reader } = connection;
    for (;;) {
      const frame = reader.poll();
      if (frame === undefined) {
        this.#confirm(connection);
        if (!await reader.fill() || this.#closed) return;
        connection.silentSweeps = 0;
      } else this.#handleFrame(connection, hello, frame);
    }
  }

  #handleFrame(
    connection: InboundConnection,
    hello: Hello,
    frame: Frame,
  ): void {
    switch (frame.kind) {
      case FRAME_KIND.messages: {
        const envelopes = decodeEnvelopes(frame.body);
        try {
          const { address, storageId } = hello;
          return this.#context.handler.receive(address, envelopes, storageId);
        } catch (error) {
          throw new CallbackError(messageOf(error));
        }
      }
      case FRAME_KIND.ping:
        connection.position = decodeControl("ping", frame.body);
        // Either a probe's padding has arrived, or the link is in use.
        this.#context.probes.clearStall("from", hello.address);
        return this.#respond(connection);
      case FRAME_KIND.padding:
        return;
      default:
        throw new RaftError(
          "malformedFrame",
          `Cannot read a frame: unexpected kind ${frame.kind}`,
        );
    }
  }

  /**
   * Tells the dialler that its data is still arriving. On a slow network, a
   * ping can queue behind large frames for minutes, and the dialler would
   * otherwise close the connection as dead.
   */
  #confirm(connection: InboundConnection): void {
    const { clock, keepaliveMs } = this.#context.config;
    const isLate = clock.now() - connection.respondedAtMs > keepaliveMs;
    if (isLate) this.#respond(connection);
  }

  #respond(connection: InboundConnection): void {
    connection.owesPong = true;
    if (connection.isResponding) return;
    connection.isResponding = true;
    connection.respondedAtMs = this.#context.config.clock.now();
    this.#context.tasks.start(writePongs(connection));
  }

  /**
   * Closes connections that receive no data or receive a frame too slowly, and
   * those whose peer is no longer trusted.
   */
  #sweep(): void {
    this.#context.review();
    const { keepaliveMs, maxMissedPings } = this.#context.config;
    const leastBytes = MIN_BYTES_PER_MS * keepaliveMs * maxMissedPings;
    for (const connection of this.#listening) {
      const { channel, reader, silentSweeps } = connection;
      const isSilent = silentSweeps >= MAX_SILENT_SWEEPS;
      if (isSilent || reader.isSlow(leastBytes)) channel.destroy();
      connection.silentSweeps++;
    }
  }
}

/**
 * Returns an address without its port. A certificate for `a.example` is also
 * valid for `A.example.`, so both are the same host. A URL with a path stays
 * whole, because many hosts can share the name of one proxy.
 */
function hostOf(address: string): string {
  return address.replace(/\.?:\d+$/, "").toLowerCase();
}

/** A callback of the host has thrown. */
class CallbackError extends Error {}

function readSecrets(secrets: () => readonly string[]): readonly string[] {
  try {
    return secrets();
  } catch (error) {
    throw new CallbackError(messageOf(error));
  }
}

/** This host closed the connection. `cause` contains the reason. */
class DroppedError extends Error {}

async function writePongs(connection: InboundConnection): Promise<void> {
  try {
    while (connection.owesPong) {
      connection.owesPong = false;
      const pong = encodeControlFrame("pong", connection.position);
      await connection.channel.write(pong);
    }
  } catch {
    connection.channel.destroy();
  } finally {
    connection.isResponding = false;
  }
}
