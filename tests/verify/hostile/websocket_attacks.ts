/**
 * Attacks on the WebSocket below the frames of the transport.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { connect } from "node:net";
import { MAX_MESSAGE_BYTES } from "../../../transports/websocket/mod.ts";
import { withoutToken } from "../../../transports/websocket/token.ts";
import { type Draw, drawFrom } from "../../support/random.ts";
import { sleep, until } from "../../support/waiting.ts";

const [CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG] = [0, 1, 2, 8, 9, 10];
const FINAL = 0x80;
const COMPRESSED = 0x40;
const MASKED = 0x80;
/** A flood ends after this many bytes. It is twice the allowed growth of memory. */
const FLOOD_BYTES = 512 << 20;

/** Returns the head of a frame. Its mask is zero, so the payload stays as it is. */
function head(type: number, length: number): Buffer {
  const extra = length < 126 ? 0 : length < 1 << 16 ? 2 : 8;
  const bytes = Buffer.alloc(2 + extra + 4);
  bytes[0] = type;
  bytes[1] = MASKED | (extra === 0 ? length : extra === 2 ? 126 : 127);
  if (extra === 2) bytes.writeUInt16BE(length, 2);
  if (extra === 8) bytes.writeBigUInt64BE(BigInt(length), 2);
  return bytes;
}

function frame(type: number, payload: number | readonly number[]): Buffer {
  const bytes = typeof payload === "number"
    ? Buffer.alloc(payload)
    : Buffer.from(payload);
  return Buffer.concat([head(type, bytes.length), bytes]);
}

function* flood(unit: Buffer, ...start: Buffer[]): Iterable<Buffer> {
  yield* start;
  const chunk = Buffer.alloc(
    Math.ceil(65_536 / unit.length) * unit.length,
    unit,
  );
  for (let sent = 0; sent < FLOOD_BYTES; sent += chunk.length) yield chunk;
}

/** What each attacker sends after the upgrade. */
const ATTACKS: Readonly<Record<string, (draw: Draw) => Iterable<Buffer>>> = {
  "silence": () => [],
  "text": () => [frame(FINAL | TEXT, 100)],
  "invalid UTF-8": () => [frame(FINAL | TEXT, [0xff, 0xfe])],
  "no mask": () => [Buffer.from([FINAL | BINARY, 1, 0])],
  "compression": () => [frame(FINAL | COMPRESSED | BINARY, 100)],
  "an unknown opcode": () => [frame(FINAL | 3, 0)],
  "an invalid close code": () => [frame(FINAL | CLOSE, [0, 1])],
  "random bytes": (
    draw,
  ) => [Buffer.from(Array.from({ length: 999 }, () => draw(256)))],
  "half a message": () => [head(FINAL | BINARY, 1_000), Buffer.alloc(500)],
  "too much credit": () => [frame(FINAL | BINARY, [255, 255, 255, 255])],
  "one byte too many": () => [frame(FINAL | BINARY, MAX_MESSAGE_BYTES + 1)],
  "a message of 16 MiB": () => [frame(FINAL | BINARY, 16 << 20)],
  "a message of 1 TiB": () =>
    flood(Buffer.alloc(1), head(FINAL | BINARY, 2 ** 40)),
  "large fragments": () => flood(frame(CONTINUATION, 60_000), frame(BINARY, 4)),
  "tiny fragments": () => flood(frame(CONTINUATION, 1), frame(BINARY, 4)),
  "empty fragments": () => flood(frame(CONTINUATION, 0), frame(BINARY, 4)),
  "empty messages": () => flood(frame(FINAL | BINARY, 0)),
  "tiny messages": () => flood(frame(FINAL | BINARY, 5)),
  "grants": () => flood(frame(FINAL | BINARY, [0, 0, 16, 0])),
  "pings": () => flood(frame(FINAL | PING, 125)),
  "pongs": () => flood(frame(FINAL | PONG, 0)),
};

/** Returns a valid request for a WebSocket. */
export function upgradeRequest(address: string): Buffer {
  const { host, pathname, search } = new URL(address);
  return Buffer.from(
    `GET ${pathname}${search} HTTP/1.1\r\nHost: ${host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n` +
      `Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: ${
        "A".repeat(22)
      }==\r\n\r\n`,
  );
}

/**
 * Runs all attacks on all members at once, and returns their number. Rejects if a
 * member does not disconnect an attacker.
 */
export async function breakWebSockets(
  urls: readonly string[],
  seed: number,
): Promise<number> {
  const draw = drawFrom(seed);
  const attacks = urls.flatMap((url) =>
    Object.entries(ATTACKS).map(([name, chunks]) =>
      send(url, name, chunks(draw))
    )
  );
  return (await Promise.all(attacks)).length;
}

/** The attacker never responds to a close frame, and keeps sending after it. */
async function send(
  address: string,
  name: string,
  chunks: Iterable<Buffer>,
): Promise<void> {
  const { hostname, port } = new URL(address);
  const socket = connect(Number(port), hostname).on("error", () => {});
  let response = "";
  socket.on("data", (bytes) => {
    if (response.length < 100) response += bytes.toString("latin1");
  });
  const pour = async () => {
    for (const chunk of chunks) {
      if (socket.destroyed) return;
      await new Promise((resolve) => socket.write(chunk, resolve));
      await sleep(0);
    }
  };
  try {
    socket.write(upgradeRequest(address));
    const status = address === withoutToken(address) ? 403 : 101;
    await until(() => response.startsWith(`HTTP/1.1 ${status} `), {
      what: `get the status ${status} from ${address}`,
    });
    void pour();
    await until(() => socket.destroyed, {
      what: `see ${address} disconnect an attacker that sends ${name}`,
    });
  } finally {
    socket.destroy();
  }
}
