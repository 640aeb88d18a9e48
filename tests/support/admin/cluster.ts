/**
 * Hosts with admin apps in one process.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { type GroupOf, RaftHost } from "@balsa/raft";
import { adminApp, type AdminOptions } from "@balsa/raft/admin";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import type { Hono } from "hono";
import { Journal } from "../host/machines.ts";
import {
  startVirtualTime,
  type VirtualTimeOptions,
} from "../host/virtual_time.ts";
import { EventReader } from "../event_reader.ts";
import { present } from "../present.ts";
import { until } from "../waiting.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";

export const TOKEN = "token-of-operators";

/** A response with its whole body. */
export interface Answer {
  readonly status: number;
  readonly headers: Headers;
  readonly text: string;
  /** `undefined` if the body is not JSON. */
  readonly json: ReturnType<typeof JSON.parse>;
}

/** One host. Its app has the token {@linkcode TOKEN}. */
export interface Server {
  readonly host: RaftHost;
  readonly storage: MemoryStorage;
  readonly member: GroupOf<() => Journal>;
  readonly app: Hono;
}

/** Sends a request such as `POST /leader`, by default with the token. */
export async function call(
  app: Pick<Hono, "request">,
  line: string,
  body?: unknown,
  headers: Record<string, string> = { authorization: `Bearer ${TOKEN}` },
): Promise<Answer> {
  const [method = "", path = ""] = line.split(" ");
  const response = await app.request(path, {
    method,
    headers,
    body: typeof body === "string" ? body : JSON.stringify(body) ?? null,
  });
  const text = await response.text();
  // On Bun, `Response.json` adds a charset to the type.
  const type = response.headers.get("content-type") ?? "";
  const isJson = /^application\/json(?:;|$)/.test(type);
  const json = isJson && text !== "" ? JSON.parse(text) : undefined;
  return { status: response.status, headers: response.headers, text, json };
}

/** Asserts the status and the code of an error. */
export function assertRefused(
  { json, status, text }: Answer,
  ...expected: [status: number, code: string]
): void {
  assertEquals([status, json?.error?.code], expected, text);
}

export async function openStream(app: Hono): Promise<EventReader> {
  const headers = { authorization: `Bearer ${TOKEN}` };
  return new EventReader(await app.request("/dashboard/stream", { headers }));
}

/** Waits until a state in the stream of the dashboard matches as JSON. */
export async function untilShown(app: Hono, pattern: RegExp): Promise<void> {
  const reader = await openStream(app);
  let text = "";
  // The dashboard sends at most two events per second.
  for (let count = 0; count < 60 && !pattern.test(text); count++) {
    const event = await reader.next();
    if (event?.type === "state") text = JSON.stringify(event.data);
  }
  await reader.cancel();
  assertEquals(pattern.test(text), true, text);
}

/** A cluster in memory. Time is virtual from its first host until `stop()`. */
export class InMemoryCluster {
  readonly network: MemoryNetwork = new MemoryNetwork();
  readonly servers: Server[] = [];
  readonly #hosts: RaftHost[] = [];
  readonly #timeOptions: VirtualTimeOptions;
  #stopTime: (() => void) | undefined;

  constructor(timeOptions: VirtualTimeOptions = {}) {
    this.#timeOptions = timeOptions;
  }

  /** Starts group 1, and waits until all members are ready. */
  async start(size: number, options: AdminOptions = {}): Promise<this> {
    const members = Array.from({ length: size }, (_, at) => ({
      id: at + 1,
      address: `host-${at + 1}:1`,
    }));
    for (const { id } of members) {
      const storage = new MemoryStorage();
      const host = await this.startHost(id, storage);
      const app = adminApp(host, { token: TOKEN, ...options });
      const machine = new Journal();
      const member = await host.startGroup({
        group: 1,
        id,
        members,
        machine,
        // Lets a test grow a group of one without a restart.
        ...GUARDED_BOOTSTRAP,
      });
      this.servers.push({ host, storage, member, app });
    }
    // While `staleMs` is null, any unapplied entry makes a follower not ready.
    await until(() =>
      this.servers.map(({ member }) => member.status())
        .every(({ ready, staleMs }) => ready && staleMs !== null)
    );
    return this;
  }

  /** Starts a host without a group. */
  async startHost(
    id: number,
    storage: MemoryStorage = new MemoryStorage(),
  ): Promise<RaftHost> {
    this.#stopTime ??= startVirtualTime(this.#timeOptions);
    const host = await RaftHost.start({
      deployment: "admin",
      address: `host-${id}:1`,
      storage,
      transport: this.network.transport(),
      tuning: { tickMs: 20 },
      log: false,
    });
    this.#hosts.push(host);
    return host;
  }

  at(id: number): Server {
    return present(this.servers[id - 1]);
  }

  async stop(): Promise<void> {
    this.servers.length = 0;
    await Promise.all(this.#hosts.splice(0).map((host) => host.stop()))
      .finally(this.#stopTime);
    this.#stopTime = undefined;
  }
}
