/**
 * What the transport's own server tells the routes about a request. A standard
 * `Request` contains neither the address nor the certificate of its sender.
 *
 * @module
 */
import type { ByteChannel } from "../link/channel.ts";

/** The peer that has sent a request to the transport's own server. */
export interface HttpSender extends Required<Pick<ByteChannel, "checkPeer">> {
  /** Address of the peer, for log messages. */
  readonly remote: string;
  /**
   * Declares that the request is a frame stream, so that the server keeps its
   * connection open.
   */
  readonly openStream: () => StreamControl;
}

/** Controls the HTTP/2 stream below a request and its response. */
export interface StreamControl {
  /** Raises the limits of the stream, because its hello was accepted. */
  accept(): void;
  /** Waits for a short time until both sides have ended the stream. */
  linger(): Promise<void>;
  /** Resets the stream, and closes its connection if no other call uses it. */
  reset(): void;
}
