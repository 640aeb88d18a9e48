/**
 * TCP relays that join processes through links with a delay, a bandwidth and a
 * bounded queue. A full queue blocks its senders, so no packet is ever lost.
 *
 * @module
 */
import { once } from "node:events";
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { connect, createServer, type Server, type Socket } from "node:net";
import { Writable } from "node:stream";
import { sleep } from "../../support/waiting.ts";

const DELAY_MS = 40;
const QUEUE_MS = 200;
/** Connections take turns in segments that occupy the link for this long. */
const SEGMENT_MS = 20;

async function sleepUntil(ms: number): Promise<void> {
  const leftMs = ms - performance.now();
  if (leftMs > 0) await sleep(leftMs);
}

/** One direction between two hosts, which all their connections share. */
export class Link {
  megabitsPerSecond = 10;
  /** The bytes that have entered the queue. */
  bytes = 0;
  /** The open connections that the sending host has dialled. */
  readonly connections = new Set<Connection>();
  #emptyAtMs = 0;

  get bytesPerMs(): number {
    return this.megabitsPerSecond * 125;
  }

  /** Waits for room in the queue, and returns when the bytes will arrive. */
  async enqueue(bytes: number): Promise<number> {
    this.bytes += bytes;
    const startMs = Math.max(this.#emptyAtMs, performance.now());
    const endMs = this.#emptyAtMs = startMs + bytes / this.bytesPerMs;
    await sleepUntil(endMs - QUEUE_MS);
    return endMs + DELAY_MS;
  }
}

export interface Connection {
  /** In both directions. */
  bytes: number;
  /** Set it to drop everything silently, like a NAT that has lost its state. */
  isDead: boolean;
}

/** The links to and from a relay's target, by the process that dials it. */
export type Routes = ReadonlyMap<number, readonly [Link, Link]>;

export async function openRelay(
  port: number,
  target: number,
  routes: () => Routes,
): Promise<Server> {
  const server = createServer({ allowHalfOpen: true }, async (client) => {
    client.on("error", () => {});
    const route = routeOf(client, routes());
    if (route === undefined) return void client.destroy();
    const [there, back] = route;
    // The TCP handshake passes through both queues.
    for (const link of route) await sleepUntil(await link.enqueue(0));
    if (client.destroyed) return;
    const upstream = connect(target, "127.0.0.1").on("error", () => {});
    const connection = { bytes: 0, isDead: false };
    there.connections.add(connection);
    const forget = () => there.connections.delete(connection);
    client.on("end", forget).on("close", forget);
    forward(client, upstream, there, connection);
    forward(upstream, client, back, connection);
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  return server;
}

function forward(from: Socket, to: Socket, link: Link, state: Connection) {
  let delivered = Promise.resolve();
  const send = async (bytes: number, deliver: () => void) => {
    if (state.isDead || to.destroyed) return;
    state.bytes += bytes;
    const arrivalMs = await link.enqueue(bytes);
    delivered = delivered.then(() => sleepUntil(arrivalMs)).then(deliver);
  };
  const writer = new Writable({
    async write(chunk: Uint8Array, _encoding, done) {
      const size = link.bytesPerMs * SEGMENT_MS;
      for (let at = 0; at < chunk.length; at += size) {
        const segment = chunk.subarray(at, at + size);
        await send(segment.length, () => to.write(segment));
      }
      done();
    },
  }).on("finish", () => send(0, () => to.destroySoon()));
  from.setNoDelay(true).on("close", () => writer.end()).pipe(writer);
}

/** Asks Linux who has dialled, because all hosts have the same IP address. */
function routeOf({ localPort, remotePort }: Socket, routes: Routes) {
  const ends = [remotePort, localPort]
    .map((port = 0) => `0100007F:${port.toString(16).padStart(4, "0")}`)
    .join(" ").toUpperCase();
  const inode = readFileSync("/proc/net/tcp", "latin1").split("\n")
    .find((line) => line.includes(ends))?.trim().split(/ +/)[9];
  for (const [pid, route] of routes) {
    const isSocket = (name: string) =>
      unlessGone(() => readlinkSync(`/proc/${pid}/fd/${name}`)) ===
      `socket:[${inode}]`;
    if (unlessGone(() => readdirSync(`/proc/${pid}/fd`))?.some(isSocket)) {
      return route;
    }
  }
  return undefined;
}

/** A process may close a file or exit at any time. */
function unlessGone<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
