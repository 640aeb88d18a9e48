/**
 * The means of an attack: calls, feeds and raw connections. It counts the outcome
 * of every request, which shows whether a load has reached its target.
 *
 * @module
 */
import { once } from "node:events";
import { createConnection, type Socket } from "node:net";
import { decodeResponse } from "../../../src/codec/client_cbor.ts";
import { CBOR_TYPE, type Result, ROUTE } from "../../../src/rpc/protocol.ts";
import { noop } from "../../../src/util/tasks.ts";
import { present } from "../../support/present.ts";
import { type Draw, drawFrom } from "../../support/random.ts";
import { sleep } from "../../support/waiting.ts";
import type { LocalCalls, LocalWatchers } from "./member.ts";

/** The `host:port` of a member's two HTTP servers. */
export interface Victim {
  readonly rpc: string;
  readonly admin: string;
}

export interface Target {
  readonly leader: Victim;
  readonly followers: readonly Victim[];
  /** True if a member serves HTTP with `node:http`. */
  readonly hasNodeHttp: boolean;
}

/** How many requests ended with `ok`, or with each error code. */
export type Outcomes = Record<string, number>;

export type Headers = Readonly<Record<string, string>>;

export const TOKEN = "the-token-of-a-cluster-under-overload";
export const OPERATOR: Headers = { authorization: `Bearer ${TOKEN}` };
export const MALLORY: Headers = { user: "mallory" };
export const ANONYMOUS: Headers = {};

/** How long a sustained load lasts: three election timeouts. */
export const SUSTAIN_MS = 3_000;
/** Stays below the listen backlog, whose overflow delays a connection by 1 s. */
const CONNECTS_AT_ONCE = 100;
/** See {@linkcode Attacker.dropFeeds}. */
const NODE_DROPS_AT_ONCE = 1_000;

const LAST_CHUNK = "\r\n0\r\n\r\n";

/** Returns an HTTP/1.1 request: a POST if it has a body. */
export function requestText(
  path: string,
  headers: Headers,
  body?: string,
): string {
  const all = {
    host: "127.0.0.1",
    "content-type": "application/json",
    ...body !== undefined && !("transfer-encoding" in headers) &&
      { "content-length": `${body.length}` },
    ...headers,
  };
  const lines = Object.entries(all).map((it) => `${it.join(": ")}\r\n`);
  const method = body === undefined ? "GET" : "POST";
  return `${method} ${path} HTTP/1.1\r\n${lines.join("")}\r\n${body ?? ""}`;
}

/** Runs `count` tasks at once. */
export function atOnce<T>(
  count: number,
  task: (at: number) => Promise<T>,
): Promise<T[]> {
  return Promise.all(Array.from({ length: count }, (_, at) => task(at)));
}

/** Lets each of the callers repeat the task for {@linkcode SUSTAIN_MS}. */
export async function sustain(
  callers: number,
  task: (caller: number) => Promise<unknown>,
): Promise<void> {
  const end = performance.now() + SUSTAIN_MS;
  await atOnce(callers, async (caller) => {
    do await task(caller); while (performance.now() < end);
  });
}

/** Sends to the leader, unless a method is given another victim. */
export class Attacker {
  readonly outcomes: Outcomes = {};
  readonly leader: Victim;
  readonly followers: readonly Victim[];
  readonly members: readonly Victim[];
  readonly #draw: Draw;
  readonly #dropsAtOnce: number;

  constructor({ followers, hasNodeHttp, leader }: Target, seed: number) {
    this.#dropsAtOnce = hasNodeHttp ? NODE_DROPS_AT_ONCE : Infinity;
    this.leader = leader;
    this.followers = followers;
    this.members = [leader, ...followers];
    this.#draw = drawFrom(seed);
  }

  /** Returns an integer from `least` to one and a quarter times as much. */
  about(least: number): number {
    return least + this.#draw(Math.floor(least / 4) + 1);
  }

  pick<T>(choices: readonly T[]): T {
    return present(choices[this.#draw(choices.length)]);
  }

  count(outcome: string, times = 1): void {
    this.outcomes[outcome] = (this.outcomes[outcome] ?? 0) + times;
  }

  /** Calls a command or query. */
  call(
    name: string,
    input?: unknown,
    fields = {},
    to = this.leader,
  ): Promise<string> {
    const body = JSON.stringify({ name, input, ...fields });
    return this.send(to.rpc + ROUTE, MALLORY, body);
  }

  /** Sends any body to `rpcApp`. */
  post(headers: Headers, body: string): Promise<string> {
    return this.send(this.leader.rpc + ROUTE, headers, body);
  }

  operate(path: string, body?: string): Promise<string> {
    return this.send(this.leader.admin + path, OPERATOR, body);
  }

  /** Reads the whole response, and returns its outcome. */
  async send(url: string, headers: Headers, body?: string): Promise<string> {
    const outcome = await post(url, headers, body).then(async (response) => {
      if (!response.ok) {
        return await readCode(response) ?? `status ${response.status}`;
      }
      await response.body?.pipeTo(new WritableStream());
      return "ok";
    }).catch(() => "disconnected");
    this.count(outcome);
    return outcome;
  }

  async cursor(): Promise<string> {
    const url = this.leader.rpc + ROUTE;
    return (await (await post(url, MALLORY, '{"name":"cursor"}')).json()).value;
  }

  callLocally(calls: LocalCalls, to = this.leader): Promise<void> {
    return this.#delegate(`${to.rpc}/local/calls`, calls);
  }

  /** Resolves when `count` watchers in the leader have seen the event `last`. */
  watchLocally(count: number, after: string, last: string): Promise<void> {
    const url = `${this.leader.rpc}/local/watchers`;
    return this.#delegate(url, { after, count, last });
  }

  async #delegate(
    url: string,
    work: LocalCalls | LocalWatchers,
  ): Promise<void> {
    const response = await post(url, MALLORY, JSON.stringify(work));
    const outcomes: Outcomes = await response.json();
    for (const entry of Object.entries(outcomes)) this.count(...entry);
  }

  /** Opens connections that send a text each, and read nothing by themselves. */
  async open(
    address: string,
    count: number,
    textOf: (at: number) => string | Uint8Array,
  ): Promise<Socket[]> {
    const { hostname, port } = new URL(`http://${address}`);
    const sockets: Socket[] = [];
    while (sockets.length < count) {
      const batch = Math.min(CONNECTS_AT_ONCE, count - sockets.length);
      await atOnce(batch, () => {
        const socket = createConnection(Number(port), hostname);
        socket.on("error", noop).write(textOf(sockets.length));
        sockets.push(socket);
        return once(socket, "connect").then(() => this.count("opened"), noop);
      });
      await sleep(5);
    }
    return sockets;
  }

  /** Opens feeds on the leader, each with an identity of its own. */
  openFeeds(count: number, after: string): Promise<Socket[]> {
    const path = `${ROUTE}?after=${encodeURIComponent(after)}`;
    const textOf = (at: number) => requestText(path, { user: `reader${at}` });
    return this.open(this.leader.rpc, count, textOf);
  }

  /** Like {@linkcode openFeeds}, for live queries. */
  openLive(count: number, calls: readonly object[]): Promise<Socket[]> {
    const body = JSON.stringify({ type: "live", calls });
    const textOf = (at: number) =>
      requestText(ROUTE, { user: `reader${at}` }, body);
    return this.open(this.leader.rpc, count, textOf);
  }

  /**
   * Resets the connections, like a crashed proxy. Even a bare `node:http` server
   * blocks for 0.1 ms per reset, so on Node they are sent in batches of the size
   * that the guide calls safe.
   */
  async dropFeeds(sockets: Socket[]): Promise<void> {
    while (sockets.length > 0) {
      for (const it of sockets.splice(0, this.#dropsAtOnce)) it.destroy();
      await sleep(SUSTAIN_MS);
    }
  }

  /** Reads each connection until `text` or an error arrives, then pauses it. */
  async receive(sockets: readonly Socket[], text: string): Promise<void> {
    const outcomes = await Promise.all(sockets.map((it) => receive(it, text)));
    for (const outcome of outcomes) this.count(outcome);
  }
}

function post(url: string, headers: Headers, body?: string): Promise<Response> {
  return fetch(`http://${url}`, {
    ...body !== undefined && { method: "POST", body },
    headers: { "content-type": "application/json", ...headers },
  });
}

async function readCode(response: Response): Promise<string | undefined> {
  if (response.headers.get("content-type") !== CBOR_TYPE) {
    return /"code":"(\w+)"/.exec(await response.text())?.[1];
  }
  const bytes = new Uint8Array(await response.arrayBuffer());
  return (decodeResponse(bytes) as Result).error?.code.toString();
}

function receive(socket: Socket, text: string): Promise<string> {
  return new Promise((resolve) => {
    let tail = "";
    const read = (chunk: string) => {
      tail = tail.slice(-200) + chunk;
      const outcome = tail.includes(text)
        ? "received"
        : /"code":"(\w+)"/.exec(tail)?.[1] ??
          (tail.endsWith(LAST_CHUNK) ? "ended" : undefined);
      if (outcome === undefined) return;
      socket.off("data", read).pause();
      resolve(outcome);
    };
    if (socket.destroyed) return resolve("disconnected");
    socket.once("close", () => resolve("disconnected"));
    socket.setEncoding("latin1").on("data", read).resume();
  });
}
