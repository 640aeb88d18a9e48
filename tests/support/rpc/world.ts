/** Three members that serve `rpcApp` on virtual time, without sockets. */
import { it } from "node:test";
import { assertRejects } from "@std/assert";
import { Hono } from "hono";
import { cors } from "hono/cors";
import { startCustomMember } from "../../../src/member/start_member.ts";
import {
  type ClientFor,
  connect,
  type ConnectOptions,
  RaftError,
} from "../../../src/rpc/client/mod.ts";
import { createHttpClient } from "../../../src/rpc/client/client.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { MemoryNetwork, MemoryStorage } from "../../../src/testing/mod.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { withVirtualTime } from "../host/virtual_time.ts";
import { present } from "../present.ts";
import { withTimeout } from "../waiting.ts";
import { newCounter, OPTIONS } from "./machine.ts";

export const HOSTS = ["raft-a:1", "raft-b:1", "raft-c:1"];
export const URLS = ["http://a/rpc", "http://b/rpc", "http://c/rpc"];
export const headers = { user: "ada", "content-type": "application/json" };
export const position = (url: string): number =>
  URLS.findIndex((it) => url.startsWith(it));

export type World = Awaited<ReturnType<typeof start>>;

async function start(options: object) {
  const network = new MemoryNetwork();
  const storages = HOSTS.map(() => new MemoryStorage());
  const startAt = (at: number, more = {}) =>
    startCustomMember({
      id: at + 1,
      members: HOSTS,
      machine: newCounter(),
      storage: present(storages[at]),
      transport: network.transport(),
      sessions: { maxClients: 4, maxRetiredClients: 4 },
      log: false,
      ...options,
      ...more,
    });
  const members = await Promise.all(HOSTS.map((_, at) => startAt(at)));
  await Promise.all(members.map(({ ready }) => ready));
  const serve = (it: typeof members[number]) =>
    new Hono().use(cors()).route("/rpc", rpcApp(it, OPTIONS));
  const apps = members.map(serve);
  /** Restarts the first member, without waiting until it is ready. */
  const restart = async (more = {}) => {
    await members[0]?.stop();
    apps[0] = serve(members[0] = await startAt(0, more));
  };
  const asked: number[] = [];
  const fetch = async (url: string, init: RequestInit = { headers }) => {
    asked.push(position(url));
    return await present(apps[position(url)]).request(url, init);
  };
  const client = (options: ConnectOptions = {}, urls = URLS) =>
    connect<typeof newCounter>(urls, { fetch, headers, ...options });
  // A custom `fetch` would keep the calls of `connect` from sharing requests.
  const sharing = (options: ConnectOptions = {}, addresses = URLS) =>
    createHttpClient({
      addresses,
      clock: systemClock(),
      fetch: options.fetch ?? fetch,
      headers: options.headers ?? headers,
      sharing: "task",
    }) as ClientFor<typeof newCounter>;
  const post = async (body: unknown, more = {}) => {
    const isRaw = typeof body === "string" || body instanceof ReadableStream;
    const init = {
      method: "POST",
      headers: { ...headers, ...more },
      body: isRaw ? body : JSON.stringify(body),
      duplex: "half",
    };
    const response = await fetch(`${URLS[0]}/v1`, init);
    return { status: response.status, ...await response.json() };
  };
  return {
    apps,
    asked,
    client,
    fetch,
    member: present(members[0]),
    members,
    network,
    post,
    restart,
    sharing,
  };
}

/** @param options Further options of each member. */
export function test(
  name: string,
  run: (world: World) => Promise<void> | void,
  options: object = {},
): void {
  it(name, () =>
    withVirtualTime(async () => {
      const world = await start(options);
      try {
        await withTimeout(Promise.resolve(run(world)), 200_000, "finish");
      } finally {
        await Promise.all(world.members.map((it) => it.stop()));
      }
    }));
}

export async function failure(call: Promise<unknown>): Promise<string> {
  const { code, outcome } = await assertRejects(() => call, RaftError);
  return `${code} ${outcome}`;
}
