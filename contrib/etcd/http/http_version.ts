/**
 * Lets HTTP/1.1 and HTTP/2 with prior knowledge share a port.
 *
 * @module
 */
import type { Duplex } from "node:stream";

/** Number of bytes that show which version of HTTP a client uses. */
const START_BYTES = 4;
/** The first bytes of a client that uses HTTP/1.1. */
const HTTP1_START = /^(?:GET |HEAD|POST|PUT |DELE|CONN|OPTI|TRAC|PATC)/;

/**
 * Peeks at the first bytes of a connection, and calls `serve` with its HTTP
 * version. Anything that does not start with an HTTP/1.1 method counts as
 * HTTP/2, whose preface is checked later. The caller enforces a timeout.
 */
export function detectHttpVersion(
  socket: Duplex,
  serve: (version: 1 | 2) => void,
): void {
  let start = "";
  const chunks: Uint8Array[] = [];
  const onData = (chunk: Uint8Array) => {
    chunks.push(chunk);
    start += String.fromCharCode(...chunk.subarray(0, START_BYTES));
    if (start.length < START_BYTES) return;
    socket.off("data", onData);
    socket.pause();
    // Put the bytes back now, because a stream that has ended rejects them.
    for (const chunk of chunks.reverse()) socket.unshift(chunk);
    // On Deno, `node:http` loses data if it gets the socket in this event.
    setTimeout(() => {
      if (socket.destroyed) return;
      serve(HTTP1_START.test(start) ? 1 : 2);
      socket.resume();
    }, 0);
  };
  socket.on("data", onData);
}
