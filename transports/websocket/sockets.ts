/**
 * The socket factory for WebSockets. It has no listener of its own: the server
 * of the program hands it the accepted sockets.
 *
 * @module
 */
import { messageOf } from "../../src/contracts/errors.ts";
import { unlessAborted } from "../../src/util/aborts.ts";
import { isLocalError } from "../../src/util/fetch_errors.ts";
import { proxyHint } from "../../src/util/proxy.ts";
import { isUtf8Text } from "../../src/util/utf8_text.ts";
import { isWebSocketUrl } from "../../src/util/websocket_url.ts";
import {
  HandshakeError,
  type ListenEvents,
  type Listening,
  type SocketFactory,
} from "../link/channel.ts";
import { WebSocketChannel, type WebSocketLike } from "./channel.ts";
import { withoutToken } from "./token.ts";
import { redactUrls } from "../../src/util/redact.ts";

/**
 * Opens a WebSocket to `url`: the address of a peer, with a token in the query if
 * the transport has a secret. The socket may be connecting or open. `signal` is
 * aborted if the transport gives up the attempt.
 */
export type ConnectWebSocket = (
  url: string,
  signal: AbortSignal,
) => WebSocketLike | Promise<WebSocketLike>;

/** Dials URLs, and passes accepted sockets to the link layer. */
export class WebSockets implements SocketFactory {
  readonly #connect: ConnectWebSocket;
  readonly #maxEarly: number;
  readonly #mayUseProxy: boolean;
  /** Connections that arrived before `listen`, the oldest first. */
  readonly #early: WebSocketChannel[] = [];
  #events: ListenEvents | undefined;
  #isClosed = false;

  /** At most `maxEarly` connections wait for `listen`. */
  constructor(
    connect: ConnectWebSocket,
    maxEarly: number,
    mayUseProxy = false,
  ) {
    this.#connect = connect;
    this.#maxEarly = maxEarly;
    this.#mayUseProxy = mayUseProxy;
  }

  checkAddress(address: string): void {
    if (isWebSocketUrl(address) && isUtf8Text(address)) return;
    throw new RangeError(
      `Cannot use the address "${
        redactUrls(address)
      }": it must be a ws:// or wss:// URL that other hosts can reach, without a user name or a password`,
    );
  }

  async dial(address: string, signal: AbortSignal): Promise<WebSocketChannel> {
    // The address is untrusted: it may come from a peer's hello.
    this.checkAddress(address);
    const connecting = this.#open(address, signal);
    try {
      const channel = await unlessAborted(connecting, signal);
      await unlessAborted(channel.opened(), signal);
      return channel;
    } catch (error) {
      // `connect` may ignore the signal and deliver its socket later.
      connecting.then((channel) => channel.destroy(), () => {});
      const hint = this.#mayUseProxy ? proxyHint(address) : "";
      if (hint === "" || isLocalError(error)) throw error;
      const Class = error instanceof HandshakeError ? HandshakeError : Error;
      throw new Class(messageOf(error) + hint, { cause: error });
    }
  }

  listen(_address: string, events: ListenEvents): Promise<Listening> {
    this.#events = events;
    for (const channel of this.#early.splice(0)) events.accept(channel);
    return Promise.resolve({ close: () => Promise.resolve() });
  }

  /** Serves a connection, or keeps it until the transport has started. */
  accept(channel: WebSocketChannel): void {
    if (this.#isClosed) return channel.destroy();
    if (this.#events !== undefined) return this.#events.accept(channel);
    this.#early.push(channel);
    if (this.#early.length > this.#maxEarly) this.#early.shift()?.destroy();
  }

  /** Reports a peer that was refused before its handshake. */
  report(remote: string, why: string): void {
    this.#events?.refused(
      remote,
      "wrongSecret",
      `Cannot accept a connection: ${why}`,
    );
  }

  /** Closes the waiting connections and all later ones. */
  close(): void {
    this.#isClosed = true;
    for (const channel of this.#early.splice(0)) channel.destroy();
  }

  async #open(address: string, signal: AbortSignal): Promise<WebSocketChannel> {
    try {
      return new WebSocketChannel(
        await this.#connect(address, signal),
        address,
      );
    } catch (error) {
      // The error may quote the URL, which contains the token.
      const reason = withoutToken(messageOf(error));
      throw reason === messageOf(error) ? error : new Error(reason);
    }
  }
}
