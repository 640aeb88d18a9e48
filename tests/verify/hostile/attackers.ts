/**
 * Attackers of a member's Raft port. Each one opens a connection, sends hostile
 * bytes and waits until the member closes the connection.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { connect } from "node:http2";
import { connect as connectTls, type ConnectionOptions } from "node:tls";
// @ts-types="@types/ws"
import { WebSocket } from "ws";
import { WebSocketChannel } from "../../../transports/websocket/channel.ts";
import { withToken } from "../../../transports/websocket/token.ts";
import type { Message } from "../../../src/core/message.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import type { Envelope } from "../../../src/contracts/transport.ts";
import {
  decodeFrame,
  encodeFrame,
  FRAME_HEADER_BYTES,
  FRAME_KIND,
  writeHeader,
} from "../../../src/codec/wire.ts";
import { openStream, PATH } from "../../support/transports/http/http_peer.ts";
import {
  RESPONSE_BYTES,
  SecretDialler,
} from "../../support/transports/link/secret_peer.ts";
import { encodeHello } from "../../support/transports/tcp/tcp_peer.ts";
import { damage, tamper } from "../../support/codec/wire_fuzz.ts";
import { SAMPLES } from "../../../src/testing/suites/transport_samples.ts";
import type { Draw } from "../../support/random.ts";
import { sleep } from "../../support/waiting.ts";
import { RawListener, RawSocket } from "../../support/raw_sockets.ts";
import type { TransportName } from "../../support/e2e/examples/kv/cluster.ts";
import { upgradeRequest } from "./websocket_attacks.ts";

/** The member under attack, and what the attackers know about its cluster. */
export interface Target {
  readonly transport: TransportName;
  /** Address of the Raft port, or the URL for WebSockets. */
  readonly address: string;
  /** Address of another member. */
  readonly member: string;
  readonly deployment: string;
  readonly secret: string;
  /** Set if the members use TLS. */
  readonly tls: TlsTarget | undefined;
}

/** What the attackers need to attack a port with TLS. */
export interface TlsTarget {
  /** Credentials that the members accept. */
  readonly credentials: ConnectionOptions;
  /** The first bytes of a valid connection. */
  readonly clientHello: Uint8Array;
}

/** Numbers of frames and handshakes. */
export interface Sent {
  readonly total: number;
  /** Those that contain random damage. */
  readonly damaged: number;
}

/** A connection that carries frames to a member. */
type Connection = Pick<RawSocket, "closed" | "read" | "write">;

/** Number of frames on a connection that the member can decode. */
const READABLE_FRAMES = 100;
/** One in this many readable frames is left intact. */
const INTACT_SHARE = 10;
/** Longer than the members' handshake timeout. */
const IDLE_MS = 5_000;
/**
 * Completes a frame that declares more bytes than it has, so that the member
 * does not wait for the rest.
 */
const FILLER = new Uint8Array(40 << 10);
/** The `clusterId` of a group in another cluster. */
const OTHER_CLUSTER_ID = 0xdead_beef;
/**
 * The lowest term of the attackers that is above the term of the cluster. No
 * member may ever adopt it.
 */
export const HOSTILE_TERM = 1_000_000;
const NUMBERS = [1, HOSTILE_TERM, 2 ** 32, Number.MAX_SAFE_INTEGER];
/** The members of the cluster, and ids that are not members. */
const IDS = [1, 2, 3, 4, 99, 2 ** 32];
const MEMBERS = 3;

/**
 * Messages that have no effect if their sender is not a member. With any other
 * message, a host that knows the secret can take over the leadership: a member
 * must follow a new leader even if its configuration does not contain it yet.
 */
const HARMLESS: ReadonlySet<string> = new Set<Message["type"]>([
  "requestVoteResponse",
  "requestPreVote",
  "requestPreVoteResponse",
  "appendEntriesResponse",
  "heartbeatResponse",
  "propose",
  "readIndex",
]);

/**
 * Attacks over one connection, in a random way. Over HTTP/2, requests count as
 * frames.
 */
export async function attack(target: Target, draw: Draw): Promise<Sent> {
  if (target.tls !== undefined && draw(8) === 0) {
    return await breakTls(target, target.tls, draw);
  }
  if (target.transport === "http" && draw(8) === 0) {
    return await (draw(2) === 0 ? sendRequest : breakSession)(target, draw);
  }
  if (target.transport === "websocket" && draw(8) === 0) {
    return await breakUpgrade(target, draw);
  }
  const connection = await openConnection(target);
  const frames = await hostileFrames(connection, target, draw).catch(() =>
    null
  );
  if (frames === null) {
    // A busy member has closed the connection at its time limit.
    await connection.closed();
    return { total: 0, damaged: 0 };
  }
  const { bytes, ...sent } = frames;
  await writeInChunks(connection, draw, bytes);
  connection.write(FILLER);
  await connection.closed();
  return sent;
}

/** Sends a valid handshake slowly, until the member disconnects. */
export async function sendSlowly(target: Target): Promise<void> {
  const socket = target.transport === "websocket"
    ? openWebSocket(withToken(target.address, target.secret))
    : await RawSocket.open(target.address);
  let isOpen = true;
  const closed = socket.closed().then(() => {
    isOpen = false;
  });
  const { secret, tls } = target;
  for (const byte of tls?.clientHello ?? new SecretDialler(secret).proof) {
    if (!isOpen) break;
    socket.write(new Uint8Array([byte]));
    await Promise.race([closed, sleep(100)]);
  }
  await closed;
}

/** Completes half of a handshake, and waits until the member disconnects. */
export async function stopHalfway(target: Target): Promise<void> {
  const connection = await openConnection(target);
  await proveSecret(connection, target.secret);
  await connection.closed();
}

/**
 * Makes a follower start an election immediately, as in a leadership transfer.
 * Only a peer that knows the secret can do this.
 */
export async function startElection(target: Target): Promise<void> {
  const connection = await openConnection(target);
  const dialler = await proveSecret(connection, target.secret);
  const { address, deployment, member: from } = target;
  const timeoutNow = { type: "timeoutNow", from: 2, to: 1, term: 1 } as const;
  connection.write(
    dialler.record(encodeHello({ target: address, from, deployment })),
  );
  connection.write(
    dialler.record(encodeFrame([{ group: 1, message: timeoutNow }])),
  );
  connection.write(FILLER);
  await connection.closed();
}

/** Connects, sends nothing, and waits until the member disconnects. */
export async function stayIdle(target: Target): Promise<void> {
  const socket = await openSilent(target);
  // If the listen backlog overflows, the kernel drops the connection without
  // telling the attacker.
  await Promise.race([socket.closed(), sleep(IDLE_MS)]);
  await socket.destroy();
}

/** Connects and disconnects immediately. */
export async function leaveQuickly(target: Target): Promise<void> {
  const socket = await openSilent(target);
  await socket.destroy();
}

/** Opens a connection that reaches the transport. */
async function openSilent(
  { address, secret, transport }: Target,
): Promise<RawSocket> {
  if (transport !== "websocket") return await RawSocket.open(address);
  const socket = await RawSocket.open(new URL(address).host);
  socket.write(upgradeRequest(withToken(address, secret)));
  return socket;
}

/** Returns the next frames of a connection. At least the last one is refused. */
async function hostileFrames(
  connection: Connection,
  target: Target,
  draw: Draw,
): Promise<Sent & { readonly bytes: Uint8Array }> {
  const kind = draw(4);
  if (kind === 0) return firstFrame(target, draw);
  const dialler = await proveSecret(connection, target.secret);
  const hello = helloOfUnknownPeer(target, draw);
  if (kind === 1) {
    const bytes = draw(2) === 0
      ? tamper(draw, dialler.record(hello))
      : dialler.record(tamper(draw, hello));
    return { bytes, total: 1, damaged: 1 };
  }
  const frames: Uint8Array[] = [];
  let damaged = 1;
  for (let i = 0; i < READABLE_FRAMES; i++) {
    const frame = strangeFrame(draw);
    const isIntact = draw(INTACT_SHARE) === 0;
    frames.push(isIntact ? frame : damageContent(draw, frame));
    if (!isIntact) damaged++;
  }
  frames.push(tamper(draw, strangeFrame(draw, OTHER_CLUSTER_ID)));
  const records = [hello, Buffer.concat(frames)].map((payload) =>
    dialler.record(payload)
  );
  const total = 1 + frames.length;
  return { bytes: Buffer.concat(records), total, damaged };
}

/** Returns the first frame of an attacker that does not know the secret. */
function firstFrame(
  target: Target,
  draw: Draw,
): Sent & { readonly bytes: Uint8Array } {
  const { address, deployment, member, secret } = target;
  const intact = (bytes: Uint8Array) => ({ bytes, total: 1, damaged: 0 });
  const damaged = (bytes: Uint8Array) => (
    { bytes: tamper(draw, bytes), total: 1, damaged: 1 }
  );
  switch (draw(8)) {
    case 0:
      return intact(new SecretDialler("w".repeat(32)).proof);
    case 1:
      // The attacker pretends to be another member.
      return intact(encodeHello({ target: address, from: member, deployment }));
    case 2:
      return intact(strangeFrame(draw));
    case 3:
    case 4:
      return damaged(helloOfUnknownPeer(target, draw));
    default:
      return damaged(new SecretDialler(secret).proof);
  }
}

/** Returns the valid hello of a host that is not a member. */
function helloOfUnknownPeer(
  { address, deployment, transport }: Target,
  draw: Draw,
): Uint8Array {
  // No process listens on these ports.
  const scheme = transport === "websocket" ? "ws://" : "";
  const from = `${scheme}127.0.0.1:${1 + draw(1_000)}`;
  return encodeHello({ target: address, from, deployment });
}

/**
 * Returns a valid frame with extreme numbers. A member must ignore it, because
 * its sender is not a member.
 */
function strangeFrame(draw: Draw, clusterId?: number): Uint8Array {
  const sample = pick(draw, Object.values(SAMPLES));
  const changes = Object.entries(sample).flatMap(([name, value]) =>
    typeof value === "number" && draw(3) === 0
      ? [[name, pick(draw, NUMBERS)]]
      : []
  );
  // The numbers of an `appendEntries` depend on each other.
  const isAppend = sample.type === "appendEntries";
  const message: Message = {
    ...sample,
    ...isAppend ? {} : Object.fromEntries(changes),
    from: pick(draw, IDS),
    to: pick(draw, IDS),
    term: isAppend ? HOSTILE_TERM : pick(draw, NUMBERS),
  };
  const group = draw(8) === 0 ? 1 + draw(1_000) : 1;
  const envelope = { group, clusterId, message };
  return encodeFrame([
    isHarmless(envelope)
      ? envelope
      : { ...envelope, clusterId: OTHER_CLUSTER_ID },
  ]);
}

/** Returns true if a member must ignore the message. */
function isHarmless({ message, clusterId = 0 }: Envelope): boolean {
  const { from, type } = message;
  return clusterId !== 0 || from <= MEMBERS || HARMLESS.has(type);
}

/**
 * Returns a copy of a frame with random damage to its content. A member can
 * still decode the copy, so it does not close the connection.
 */
function damageContent(draw: Draw, frame: Uint8Array): Uint8Array {
  for (;;) {
    const copy = frame.slice();
    const at = FRAME_HEADER_BYTES + draw(frame.length - FRAME_HEADER_BYTES);
    copy[at] = (copy[at] ?? 0) ^ (1 << draw(8));
    writeHeader(copy, FRAME_KIND.messages);
    try {
      if (decodeFrame(copy).every(isHarmless)) return copy;
    } catch {
      // The member would close the connection. Try other damage.
    }
  }
}

function pick<T>(draw: Draw, all: readonly T[]): T {
  const one = all[draw(all.length)];
  if (one === undefined) throw new Error("Cannot choose from an empty list");
  return one;
}

/** Writes bytes in pieces that are cut at random places. */
async function writeInChunks(
  connection: Connection,
  draw: Draw,
  bytes: Uint8Array,
): Promise<void> {
  for (let at = 0; at < bytes.length;) {
    const end = at + 1 + draw(bytes.length);
    connection.write(bytes.subarray(at, end));
    at = end;
    await sleep(0);
  }
}

async function proveSecret(
  connection: Connection,
  secret: string,
): Promise<SecretDialler> {
  const dialler = new SecretDialler(secret);
  connection.write(dialler.proof);
  dialler.finish(await connection.read(RESPONSE_BYTES));
  return dialler;
}

function openConnection(
  { address, secret, tls, transport }: Target,
): Connection | Promise<Connection> {
  if (transport === "websocket") {
    return openWebSocket(withToken(address, secret));
  }
  if (transport === "tcp") return RawSocket.open(address, tls?.credentials);
  const { session, stream, closed } = openStream(address, tls?.credentials);
  let received = Buffer.alloc(0);
  let wake = () => {};
  stream.on("data", (chunk: Uint8Array) => {
    received = Buffer.concat([received, chunk]);
    wake();
  });
  // Otherwise, the member would wait a second for the end of the request.
  stream.on("end", () => stream.end());
  const left = closed.then(() => session.destroy()).then(() => wake());
  return {
    closed: () => left,
    write: (bytes) => void stream.write(bytes),
    async read(count): Promise<Uint8Array> {
      while (received.length < count && !stream.destroyed) {
        await new Promise<void>((resolve) => {
          wake = resolve;
        });
      }
      return received.subarray(0, count);
    },
  };
}

/** Obeys the flow control, so that the member reads the hostile frames. */
function openWebSocket(url: string): Connection {
  const channel = new WebSocketChannel(new WebSocket(url), url);
  let received = Buffer.alloc(0);
  let reading = Promise.resolve();
  let writing = Promise.resolve();
  const readUpTo = (count: number) =>
    reading = reading.then(async () => {
      while (received.length < count) {
        const bytes = await channel.read();
        if (bytes === null) return;
        received = Buffer.concat([received, bytes]);
      }
    }).catch(() => {});
  return {
    closed: () => readUpTo(Infinity),
    read: (count) => readUpTo(count).then(() => received.subarray(0, count)),
    write(bytes) {
      writing = writing.then(() => channel.write(bytes)).catch(() => {});
    },
  };
}

/** Sends a request for a WebSocket with random damage, or behind another one. */
async function breakUpgrade({ address }: Target, draw: Draw): Promise<Sent> {
  const socket = await RawSocket.open(new URL(address).host);
  const before = draw(4) === 0
    ? "GET /kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n"
    : "";
  const request = damage(draw, new Uint8Array(upgradeRequest(address)));
  await writeInChunks(
    socket,
    draw,
    Buffer.concat([Buffer.from(before), request]),
  );
  await Promise.race([socket.closed(), sleep(20)]);
  await socket.destroy();
  return { total: 1, damaged: 1 };
}

/** Sends a request that is not a frame stream. */
async function sendRequest(
  { address, tls }: Target,
  draw: Draw,
): Promise<Sent> {
  const scheme = tls === undefined ? "http" : "https";
  const session = connect(`${scheme}://${address}`, tls?.credentials);
  session.on("error", () => {});
  const stream = session.request(
    {
      ":method": pick(draw, ["GET", "POST", "PUT", "DELETE", "OPTIONS", "x"]),
      ":path": pick(draw, [PATH, `${PATH}/`, "/", "//[", "*", "/%ff?%"]),
    },
    { endStream: false },
  );
  await new Promise<void>((resolve) => {
    stream.once("end", resolve);
    session.once("close", resolve);
    stream.on("error", () => {});
    stream.resume();
    stream.end(strangeFrame(draw));
  });
  session.destroy();
  return { total: 1, damaged: 0 };
}

/** The start of an HTTP/2 session: the preface and empty settings. */
const PREFACE = Buffer.concat([
  Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
  Buffer.from([0, 0, 0, 4, 0, 0, 0, 0, 0]),
]);

/** Sends random HTTP/2 frames. */
async function breakSession(
  { address, tls }: Target,
  draw: Draw,
): Promise<Sent> {
  const socket = await RawSocket.open(
    address,
    tls && { ...tls.credentials, ALPNProtocols: ["h2"] },
  ).catch(() => undefined);
  // A busy member may time out the TLS handshake and close the connection.
  if (socket === undefined) return { total: 0, damaged: 0 };
  socket.write(draw(4) === 0 ? damage(draw, PREFACE) : PREFACE);
  const frames = Array.from({ length: 1 + draw(8) }, () => {
    const body = Uint8Array.from({ length: draw(64) }, () => draw(256));
    const header = [0, 0, body.length, draw(12), draw(256), 0, 0, 0, draw(4)];
    return Buffer.from([...header, ...body]);
  });
  await writeInChunks(socket, draw, Buffer.concat(frames));
  await Promise.race([socket.closed(), sleep(20)]);
  await socket.destroy();
  return { total: frames.length, damaged: frames.length };
}

/** Sends a recorded TLS handshake with random damage. */
async function breakTls(
  { address }: Target,
  { clientHello }: TlsTarget,
  draw: Draw,
): Promise<Sent> {
  const socket = await RawSocket.open(address);
  await writeInChunks(socket, draw, damage(draw, clientHello));
  socket.write(FILLER);
  await socket.closed();
  return { total: 1, damaged: 1 };
}

/** Records the first message of a TLS handshake. */
export async function recordClientHello(
  options: ConnectionOptions,
): Promise<Uint8Array> {
  const listener = await RawListener.open();
  try {
    return await new Promise((resolve, reject) => {
      let received = Buffer.alloc(0);
      listener.onData = (_, bytes) => {
        received = Buffer.concat([received, bytes]);
        // The header of a TLS record ends with the length of the rest.
        const length = received.length < 5
          ? Infinity
          : received.readUInt16BE(3);
        if (received.length >= 5 + length) resolve(received);
      };
      connectTls({ ...options, ...parseAddress(listener.address) })
        .on("error", reject);
    });
  } finally {
    await listener.close();
  }
}
