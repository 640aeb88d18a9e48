/**
 * The interface between the connection protocol and the layer that carries its
 * bytes, such as a socket or an HTTP/2 stream.
 *
 * @module
 */
import { type HostPort, parseAddress } from "../../src/codec/kinds/address.ts";
import type { CredentialStatus } from "../../src/contracts/transport.ts";
import { isUtf8Text } from "../../src/util/utf8_text.ts";
import { hasWildcardHost } from "../../src/util/websocket_url.ts";
import { brandClass } from "../../src/util/brand.ts";

export { type HostPort, parseAddress };

/** The host and port to dial. */
export interface DialTarget extends HostPort {
  /**
   * True if the host's name is not known yet. Its certificate must still be
   * trusted, but the name is verified later, by the channel's `checkPeer`.
   */
  readonly isUnnamed?: boolean | undefined;
}

/** A connection that carries bytes in both directions and in order. */
export interface ByteChannel {
  /** Address of the peer, for log messages. */
  readonly remote: string;
  /**
   * Returns the next bytes, or `null` at the end. The bytes are valid until the
   * next call. Only one call may be pending. Rejects if the channel is broken
   * or destroyed.
   */
  read(): Promise<Uint8Array | null>;
  /**
   * Sends bytes. The caller may reuse them when the promise settles. Only one
   * call may be pending. Rejects if the channel is broken or destroyed.
   */
  write(bytes: Uint8Array): Promise<void>;
  /**
   * Sends the acceptor's first frame, which does not imply that the peer is
   * authenticated. After a refusal, this also ends the channel. If this method
   * is missing, `write` sends the frame.
   *
   * @ignore
   */
  sendHandshakeResponse?(
    frame: Uint8Array,
    refusal: RefusalCode | null,
  ): Promise<void>;
  /**
   * Checks that the peer's certificate belongs to the host of `address`.
   * Returns `null` if it does, otherwise the reason for the refusal. Missing if
   * the socket factory does not check certificates, or if `dial` has already
   * checked the name.
   */
  checkPeer?(address: string): string | null;
  /**
   * Called on an inbound channel before the response to an accepted hello is
   * written. A channel may keep its buffers small until then.
   *
   * @ignore
   */
  authenticated?(): void;
  /** Closes the channel after all written bytes were sent. Never rejects. */
  end(): Promise<void>;
  /** Destroys the channel. Pending calls settle. Idempotent. */
  destroy(): void;
}

/**
 * Why a connection or frame was refused. `refused` events contain this code.
 */
export type RefusalCode =
  | "malformedFrame"
  | "frameTooLarge"
  | "wrongDeployment"
  | "wrongVersion"
  | "wrongTarget"
  | "wrongCertificate"
  | "wrongSecret"
  | "handshakeTimeout"
  | "tooManyConnections"
  | "handlerFailed";

/** Sends the response to a hello. After a refusal, also ends the channel. */
export async function respondToHello(
  channel: ByteChannel,
  frame: Uint8Array,
  refusal: RefusalCode | null,
): Promise<void> {
  if (channel.sendHandshakeResponse !== undefined) {
    return await channel.sendHandshakeResponse(frame, refusal);
  }
  await channel.write(frame);
  if (refusal !== null) await channel.end();
}

/** A listener at an address. */
export interface Listening {
  /** Stops listening. Connections that were accepted stay open. */
  close(): Promise<void>;
}

/** The callbacks of a listener. */
export interface ListenEvents {
  /** Called for each accepted connection. */
  accept(channel: ByteChannel): void;
  /** Called if a connection is refused before it has a channel. */
  refused(remote: string, code: RefusalCode, reason: string): void;
}

/** Connects to hosts and accepts connections from them. */
export interface SocketFactory {
  /**
   * Defines the syntax of addresses. Without this method, addresses must be
   * `host:port`.
   *
   * @throws {RangeError} If no host can be reached at such an address.
   */
  checkAddress?(address: string): void;
  /**
   * Connects to a host. If `signal` is aborted, this rejects soon and leaves no
   * connection open.
   *
   * @param isUnnamed True if `address` is a result of a DNS lookup, so that the
   * name in a certificate is left to `checkPeer` of the channel.
   * @throws {DialError} If the host cannot be reached.
   */
  dial(
    address: string,
    signal: AbortSignal,
    isUnnamed?: boolean,
  ): Promise<ByteChannel>;
  /** Starts listening. Rejects if the address is not available. */
  listen(address: string, events: ListenEvents): Promise<Listening>;
  /**
   * Called before `listen`, with the same address. Rejects if
   * listening there would let unknown peers join the deployment.
   *
   * @ignore
   */
  checkExposure?(address: string): Promise<void>;
  /**
   * Absent if the socket factory does not authenticate hosts.
   *
   * @ignore
   */
  readonly credentials?: SocketCredentials | undefined;
}

/**
 * The credentials with which a {@linkcode SocketFactory} proves its address.
 *
 * @internal
 */
export interface SocketCredentials {
  /** The result of the latest check. */
  readonly status: CredentialStatus;
  /**
   * Called first. Rejects if peers would not accept the credentials for
   * `address`. `report` gets the problems that later checks find.
   */
  start(address: string, report: (problem: string) => void): Promise<void>;
  /**
   * Called regularly. Looks for new credentials, and closes connections whose
   * peer is no longer trusted.
   */
  review(): Promise<void>;
  /** Resolves when no check is running. */
  settled(): Promise<void>;
}

/** The host cannot be reached. */
export class DialError extends Error {
  static {
    brandClass(this, "DialError");
  }

  /** Whether the connection was refused because nothing listens on the port. */
  readonly refused: boolean;

  /** Creates an error with the reason and the `refused` flag. */
  constructor(message: string, options: { readonly refused: boolean }) {
    super(message);
    this.name = "DialError";
    this.refused = options.refused;
  }
}

/** The advice for a peer that responds in another protocol. */
export const WRONG_PORT =
  "Check that `members` has its Raft port, not its HTTP port, and that it uses the same transport";

/** One of the hosts refuses the connection. The message is only the reason. */
export class HandshakeError extends Error {
  override readonly name = "HandshakeError";
}

/**
 * Checks that other hosts can dial an address.
 *
 * @throws {RangeError} If the address is not valid.
 */
export function checkPeerAddress(address: string): void {
  const { port } = parseAddress(address);
  if (port > 0 && isUtf8Text(address) && !hasWildcardHost(address)) return;
  throw new RangeError(
    `Cannot use the address "${address}": it must be a "host:port" that other hosts can reach`,
  );
}
