/** A peer of the HTTP transport that sends raw bytes. */
import {
  type ClientHttp2Session,
  type ClientHttp2Stream,
  connect,
} from "node:http2";
import type { ConnectionOptions } from "node:tls";

/** Path of the transport's frame stream. */
export const PATH = "/balsa/v1/frames";

/** A session with one stream. */
export interface HttpPeer {
  readonly session: ClientHttp2Session;
  readonly stream: ClientHttp2Stream;
  /** Status of the response. 0 if the stream ended without one. */
  readonly status: Promise<number>;
  /** Resolves when the stream is closed. */
  readonly closed: Promise<void>;
}

/** Opens a stream without sending data. Uses TLS if `tls` is given. */
export function openStream(address: string, tls?: ConnectionOptions): HttpPeer {
  const session = tls === undefined
    ? connect(`http://${address}`)
    : connect(`https://${address}`, tls);
  session.on("error", () => {});
  const stream = session.request({ ":method": "POST", ":path": PATH });
  stream.on("error", () => {});
  const closed = new Promise<void>((resolve) => {
    stream.once("close", resolve);
    session.once("close", resolve);
  });
  const status = new Promise<number>((resolve) => {
    stream.once("response", (headers) => resolve(headers[":status"] ?? 0));
    closed.then(() => resolve(0));
  });
  stream.resume();
  return { session, stream, status, closed };
}
