/**
 * Constants and functions that the client and the server share.
 *
 * @module
 */
import {
  DialError,
  HandshakeError,
  type RefusalCode,
  WRONG_PORT,
} from "../link/channel.ts";

/** Default path for frame streams. */
export const DEFAULT_PATH = "/balsa/v1/frames";

/** Content type of both bodies, which contain a sequence of frames. */
export const CONTENT_TYPE = "application/vnd.balsa.frames";

/**
 * The flow-control window. With the HTTP/2 default of 64 KiB, the sender would
 * stall several times per batch of entries. The runtimes renew a window only after
 * half of it is used, so a distant host can rely on 4 MiB per round trip.
 */
export const WINDOW_BYTES: number = 8 << 20;

/** HTTP status of each refusal code. */
export const STATUS_OF: Readonly<Record<RefusalCode, number>> = {
  malformedFrame: 400,
  wrongDeployment: 403,
  wrongCertificate: 403,
  wrongSecret: 403,
  handshakeTimeout: 408,
  wrongVersion: 409,
  frameTooLarge: 413,
  wrongTarget: 421,
  handlerFailed: 500,
  tooManyConnections: 503,
};

/**
 * Returns true if the status of a response without frames usually means that
 * the host is starting or stopping, or that a proxy cannot reach the host.
 * Cloudflare uses the statuses from 520 on for such errors.
 */
const isUnavailable = (status: number): boolean =>
  [408, 500, 502, 503, 504].includes(status) || status >= 520;

/** Returns the error for a response without frames. */
export function statusToError(status: number): DialError | HandshakeError {
  const message = `HTTP status ${status}`;
  return isUnavailable(status)
    ? new DialError(message, { refused: false })
    : new HandshakeError(
      status === 404 ? `${message}. ${WRONG_PORT}` : message,
    );
}

/** The HTTP/2 error code for a peer that is refused. */
const INADEQUATE_SECURITY = 0xc;

/**
 * Encodes an immediate refusal: an empty SETTINGS frame, then GOAWAY with a
 * message. It can be sent without reading anything from the peer.
 */
export function encodeGoaway(message: string): Uint8Array {
  const text = new TextEncoder().encode(message);
  const bytes = new Uint8Array(26 + text.length);
  bytes[3] = 4;
  const goaway = new DataView(bytes.buffer, 9);
  goaway.setUint16(1, 8 + text.length);
  goaway.setUint8(3, 7);
  goaway.setUint32(13, INADEQUATE_SECURITY);
  bytes.set(text, 26);
  return bytes;
}
