/**
 * Measures how many frames of 1 KiB per second the network transports send from
 * one process to another. The baseline is a plain socket. It sends each frame
 * with its length, and nothing else.
 *
 * @module
 */
import { setImmediate } from "node:timers/promises";
import type { Transport } from "@balsa/raft";
import { HttpTransport } from "@balsa/raft/transports/http";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { HOSTS } from "../tests/support/certificates.ts";
import { startBench } from "./processes.ts";
import type { Context } from "./servers.ts";
import { concat, connect, listen, type Receiver } from "./sockets.ts";
import { formatRatio, spread, type Table } from "./stats.ts";
import { freePorts } from "../tests/support/ports.ts";
import { sleep } from "../tests/support/waiting.ts";

/** What sends the frames. Each socket is the baseline of the next two. */
const MEDIA = [
  "socket",
  "TcpTransport",
  "HttpTransport",
  "TLS socket",
  "TcpTransport, TLS",
  "HttpTransport, TLS",
] as const;
type Medium = typeof MEDIA[number];

const FRAME_BYTES = 1 << 10;
/** Size of the length field before each frame on a socket. */
const HEAD_BYTES = 4;
const FRAMES_PER_TURN = 1_000;
const WARMUP_MS = 1_000;
/** The receiver of a socket sends one byte to confirm this many bytes. */
const CONFIRMED_BYTES = 256 << 10;
/** Maximum number of unconfirmed bytes on a socket. */
const WINDOW_BYTES = 4 * CONFIRMED_BYTES;

const envelope = {
  group: 1,
  message: {
    ...{ type: "appendEntries", from: 1, to: 2, term: 1 } as const,
    ...{ prevLogIndex: 0, prevLogTerm: 0, commitIndex: 0 },
    entries: [{
      ...{ type: "command", term: 1, index: 1 } as const,
      data: new Uint8Array(FRAME_BYTES).fill(120),
    }],
  },
};

/** Measures all media in turn, `rounds` times. */
export async function measureFrames(
  { rounds, runtime, seconds }: Context,
): Promise<Table> {
  const rates = MEDIA.map((): number[] => []);
  for (let round = 0; round < rounds; round++) {
    for (const [at, medium] of MEDIA.entries()) {
      const options = { medium, seconds };
      const receiver = startBench(runtime, "receiveFrames", options);
      const port = Number(await receiver.line("ready"));
      const sender = startBench(runtime, "sendFrames", { medium, port });
      rates[at]?.push(Number(await receiver.line("result")));
      await sender.stop();
      await receiver.stop();
    }
  }
  const results = rates.map(spread);
  return {
    title: "Frames",
    head: ["sent with", "frames of 1 KiB per s", "of the socket"],
    rows: results.map((result, at) => {
      const socket = results[at - at % 3] ?? result;
      return [
        MEDIA[at] ?? "",
        result,
        formatRatio(result.median, socket.median),
      ];
    }),
  };
}

/** Sends frames as fast as possible, until the process is stopped. */
export async function sendFrames(
  medium: Medium,
  port: number,
): Promise<never> {
  const transport = transportFor(medium);
  if (transport === undefined) return await sendBytes(medium, port);
  await start(transport, () => {});
  for (;;) {
    // Until the transport is connected, it accepts any number of frames.
    for (let i = 0; i < FRAMES_PER_TURN; i++) {
      if (!transport.send(`127.0.0.1:${port}`, [envelope])) break;
    }
    await setImmediate();
  }
}

/** Sends each frame with its length, as a program without a library would. */
async function sendBytes(medium: Medium, port: number): Promise<never> {
  const data = new Uint8Array(FRAME_BYTES).fill(120);
  let room = WINDOW_BYTES;
  const confirm = (bytes: Uint8Array) => {
    room += bytes.length * CONFIRMED_BYTES;
  };
  const socket = await connect(port, confirm, credentialsOf(medium));
  for (;;) {
    for (; room > 0; room -= FRAME_BYTES) {
      const frame = new Uint8Array(HEAD_BYTES + data.length);
      new DataView(frame.buffer).setUint32(0, data.length);
      frame.set(data, HEAD_BYTES);
      socket.write(frame);
    }
    await setImmediate();
  }
}

/** Calls `receive` with a copy of each frame. */
function frameReader(receive: (frame: Uint8Array) => void): Receiver {
  let rest = new Uint8Array();
  return (chunk) => {
    const bytes = rest.length === 0 ? chunk : concat([rest, chunk]);
    const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    let at = 0;
    while (bytes.length - at >= HEAD_BYTES) {
      const end = at + HEAD_BYTES + view.getUint32(at);
      if (end > bytes.length) break;
      receive(bytes.slice(at + HEAD_BYTES, end));
      at = end;
    }
    rest = bytes.slice(at);
  };
}

/**
 * Calls `ready` with the port. Returns the number of frames that arrive per
 * second.
 */
export async function receiveFrames(
  medium: Medium,
  seconds: number,
  ready: (port: number) => void,
): Promise<number> {
  let count = 0;
  const transport = transportFor(medium);
  if (transport === undefined) {
    let unconfirmed = 0;
    const port = await listen((socket) =>
      frameReader((frame) => {
        count++;
        unconfirmed += frame.length;
        if (unconfirmed < CONFIRMED_BYTES) return;
        unconfirmed -= CONFIRMED_BYTES;
        socket.write(new Uint8Array(1));
      }), credentialsOf(medium));
    ready(port);
  } else ready(await start(transport, () => count++));
  while (count === 0) await sleep(10);
  await sleep(WARMUP_MS);
  const [before, startMs] = [count, performance.now()];
  await sleep(seconds * 1_000);
  return (count - before) / ((performance.now() - startMs) / 1_000);
}

/** Returns `undefined` for a socket. */
function transportFor(medium: Medium): Transport | undefined {
  switch (medium) {
    case "TcpTransport":
    case "TcpTransport, TLS":
      return new TcpTransport({ tls: credentialsOf(medium) });
    case "HttpTransport":
    case "HttpTransport, TLS":
      return new HttpTransport({ tls: credentialsOf(medium) });
    default:
      return undefined;
  }
}

function credentialsOf(medium: Medium): typeof HOSTS.host | undefined {
  return medium.includes("TLS") ? HOSTS.host : undefined;
}

/** Starts a transport on a free port. Returns the port. */
async function start(
  transport: Transport,
  receive: () => void,
): Promise<number> {
  const [port = 0] = await freePorts(1);
  await transport.start(
    {
      ...{ deployment: "bench", address: `127.0.0.1:${port}` },
      ...{ storageId: "bench" },
    },
    { receive, peerState: () => {}, refused: () => {} },
  );
  return port;
}
