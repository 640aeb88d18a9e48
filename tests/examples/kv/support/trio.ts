/**
 * Three members of a KV cluster in one process, for tests of the HTTP API.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { MAX_ENTRY_BYTES } from "../../../../contrib/etcd/etcd/limits.ts";
import { RaftHost } from "@balsa/raft";
import { type Catalog, startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import {
  KvApp,
  type KvAppOptions,
} from "../../../../contrib/etcd/server/app.ts";
import type { KvGroup } from "../../../../contrib/etcd/http/store.ts";
import {
  startVirtualTime,
  type VirtualTimeOptions,
} from "../../../host/support/virtual_time.ts";

/** One member. */
export interface TrioMember {
  readonly id: number;
  readonly app: KvApp;
  readonly catalog: Catalog<KvGroup>;
  readonly group: KvGroup;
  readonly host: RaftHost;
  readonly machine: KvMachine;
}

/** Options of the members. */
export interface TrioOptions extends KvAppOptions, VirtualTimeOptions {
  readonly history?: number | undefined;
  /** See `KvOptions`. */
  readonly maxBytes?: number | undefined;
  readonly snapshotEntries?: number | undefined;
  readonly snapshotTrailing?: number | undefined;
}

/** Options of a request. By default, it is a GET without a body. */
export interface Call {
  readonly method?: string | undefined;
  readonly body?: string | Uint8Array<ArrayBuffer> | undefined;
  readonly headers?: Readonly<Record<string, string>> | undefined;
  /** Id of the member that receives the request. Default 1. */
  readonly member?: number | undefined;
}

/** A response with its whole body. */
export interface TestResponse {
  readonly status: number;
  readonly headers: Headers;
  readonly bytes: Uint8Array;
  readonly text: string;
  /** The body as JSON. `undefined` if it is not JSON. */
  readonly json: unknown;
}

/**
 * Returns the address at which a member serves clients. Redirects contain this
 * address.
 */
export function clientAddress(id: number): string {
  return `127.0.0.1:800${id}`;
}

/** Returns the target of a redirect without the name of its receiver. */
export function redirectTarget(
  { headers }: Pick<TestResponse, "headers">,
): string | null {
  return headers.get("location")?.replace(/&receiver=[^&]*$/, "") ?? null;
}

/** A cluster in memory. Time is virtual until its last member stops. */
export class Trio {
  readonly members: readonly TrioMember[];
  readonly network: MemoryNetwork;
  readonly #stopTime: () => void;
  readonly #stopped = new Set<number>();

  constructor(
    members: readonly TrioMember[],
    network: MemoryNetwork,
    stopTime: () => void,
  ) {
    this.members = members;
    this.network = network;
    this.#stopTime = stopTime;
  }

  /** Starts three members and waits until all of them are ready. */
  static async start(options: TrioOptions): Promise<Trio> {
    const { history, maxBytes, snapshotEntries, snapshotTrailing } = options;
    const stopTime = startVirtualTime(options);
    const network = new MemoryNetwork({ schedule: setImmediate });
    const ids = [1, 2, 3];
    const members = ids.map((id) => ({ id, address: `member-${id}:1` }));
    const started: TrioMember[] = [];
    for (const { id, address } of members) {
      const app = new KvApp(options);
      const host = await RaftHost.start({
        log: false,
        deployment: "trio",
        address,
        clientAddress: clientAddress(id),
        storage: new MemoryStorage(),
        transport: network.transport(),
        tuning: { tickMs: 10 },
      });
      app.serve(host);
      const machine = new KvMachine({ history, maxBytes, shareValues: true });
      const catalog = await startCatalog(host, {
        newMachine: () => new KvMachine(),
        onStart: (started) => app.attachGroup(started),
        id,
        members,
        machine,
        limits: { maxEntryBytes: MAX_ENTRY_BYTES },
        snapshots: { entries: snapshotEntries, trailing: snapshotTrailing },
      });
      app.attach(catalog, machine);
      started.push({ id, app, catalog, group: catalog.member, host, machine });
    }
    const trio = new Trio(started, network, stopTime);
    await Promise.all(started.map((member) => trio.#ready(member)));
    return trio;
  }

  get leader(): number {
    const leading = this.members.find(({ group }) =>
      group.status().role === "leader"
    );
    if (leading === undefined) throw new Error("Cannot find a leader");
    return leading.id;
  }

  get follower(): number {
    return this.leader === 1 ? 2 : 1;
  }

  /** Passes a request directly to the app of a member. */
  async call(path: string, options: Call = {}): Promise<TestResponse> {
    const { method = "GET", body, headers = {}, member = 1 } = options;
    const app = this.members[member - 1]?.app;
    if (app === undefined) throw new Error(`Cannot find member ${member}`);
    const response = await app.fetch(
      new Request(`http://${clientAddress(member)}${path}`, {
        method,
        headers: { ...headers },
        ...(body === undefined ? {} : { body }),
      }),
    );
    const bytes = new Uint8Array(await response.arrayBuffer());
    const text = new TextDecoder().decode(bytes);
    return {
      status: response.status,
      headers: response.headers,
      bytes,
      text,
      json: parseJson(text),
    };
  }

  /** Writes the key at `path` and returns its revision. */
  async put(path: string, body: string, call: Call = {}): Promise<number> {
    const response = await this.call(path, { ...call, method: "PUT", body });
    assertEquals(response.status, 200, response.text);
    return parseRevision(response.json);
  }

  /** Partitions a member from the others until the network heals. */
  isolate(id: number): void {
    const addresses = this.members.map((member) => `member-${member.id}:1`);
    const own = `member-${id}:1`;
    const others = addresses.filter((address) => address !== own);
    this.network.partition([own], others);
  }

  /** Stops the given members. The others keep running. */
  async stop(ids: readonly number[] = [1, 2, 3]): Promise<void> {
    for (const { id, app, host } of this.members) {
      if (!ids.includes(id)) continue;
      app.close();
      await host.stop();
      this.#stopped.add(id);
    }
    if (this.#stopped.size === this.members.length) this.#stopTime();
  }

  /** Waits until a member is ready, without polling. */
  async #ready({ group }: TrioMember): Promise<void> {
    // The member can serve a linearizable read only after it has caught up.
    await group.read({ type: "get", key: "any" }, { timeoutMs: 30_000 });
  }
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** Asserts that a response is an error in the standard format. */
export function assertError(
  response: { status: number; json: unknown; headers: Headers },
  status: number,
  code: string,
): void {
  const { json } = response;
  assertEquals(response.status, status, JSON.stringify(json));
  assert(typeof json === "object" && json !== null && "error" in json);
  const { error } = json;
  assert(typeof error === "object" && error !== null && "code" in error);
  assertEquals(error.code, code);
  assert("message" in error && typeof error.message === "string");
  assertMatch(error.message, /^[A-Z]/);
  assertEquals(response.headers.get("content-type"), "application/json");
}

/** Returns the value at `path` in parsed JSON, or `undefined`. */
export function getField(json: unknown, ...path: string[]): unknown {
  for (const name of path) {
    if (typeof json !== "object" || json === null) return undefined;
    json = Reflect.get(json, name);
  }
  return json;
}

/** Returns the revision in the response to a successful write. */
export function parseRevision(json: unknown): number {
  assert(typeof json === "object" && json !== null && "revision" in json);
  assert(typeof json.revision === "number");
  return json.revision;
}
