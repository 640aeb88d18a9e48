/**
 * KV servers with all their groups in one process. Their disks are in memory
 * and survive a restart.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { RaftHost } from "@balsa/raft";
import { startCatalog, type StartedGroup } from "@balsa/raft/catalog";
import type { MemberAddress } from "@balsa/raft/core";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import type { KvGroup } from "../../../../contrib/etcd/http/store.ts";
import { KvApp } from "../../../../contrib/etcd/server/app.ts";
import { listen } from "../../../../contrib/etcd/http/listen.ts";
import { sleep } from "../../../support/waiting.ts";
import { startVirtualTime } from "../../../host/support/virtual_time.ts";

/** A response with its whole body. */
export interface Reply {
  readonly status: number;
  readonly text: string;
}

/** How the servers start. */
export interface StartOptions {
  /** The servers to start. Default: all. */
  readonly ids?: readonly number[];
  /** Time limit of a request. */
  readonly timeoutMs?: number;
  /** Returns the HTTP address that a server announces. Default: its own. */
  readonly advertise?: (own: string) => string;
}

/** A running server. */
interface Server {
  readonly app: KvApp;
  readonly host: RaftHost;
  /** The last group that has started with each number. */
  readonly groups: ReadonlyMap<number, StartedGroup<KvGroup, KvMachine>>;
  /** The member of group 1. */
  readonly group: KvGroup;
  readonly storage: MemoryStorage;
  /** The address of the HTTP server. */
  readonly address: string;
  stop(): Promise<void>;
}

/** A cluster of KV servers. Time is virtual from `start()` until `stop()`. */
export class GroupServers {
  readonly running: Map<number, Server> = new Map();
  readonly #members: readonly MemberAddress[];
  readonly #disks = new Map<number, MemoryStorage>();
  readonly #network = new MemoryNetwork();
  #sequence = 0;
  #stopTime: (() => void) | undefined;

  constructor(size: number) {
    this.#members = Array.from({ length: size }, (_, at) => ({
      id: at + 1,
      address: `host-${at + 1}:1`,
    }));
  }

  async start(options: StartOptions = {}): Promise<void> {
    const { ids = this.#members.map(({ id }) => id) } = options;
    this.#stopTime ??= startVirtualTime({ realIo: true });
    await Promise.all(ids.map(async (id) => {
      this.running.set(id, await this.#start(id, options));
    }));
  }

  async stop(): Promise<void> {
    await Promise.all([...this.running.values()].map((one) => one.stop()));
    this.running.clear();
    this.#stopTime?.();
    this.#stopTime = undefined;
  }

  /** Sends a request to server 1. */
  async call(
    method: string,
    path: string,
    init: RequestInit = {},
  ): Promise<Reply> {
    const request = new Request(`http://127.0.0.1${path}`, { method, ...init });
    const response = await this.running.get(1)?.app.fetch(request);
    if (response === undefined) throw new Error("Server 1 is not running");
    return { status: response.status, text: await response.text() };
  }

  /** Retries an idempotent request while it gets 503. */
  async settle(
    method: string,
    path: string,
    body: string | null = null,
    more: Record<string, string> = {},
  ): Promise<Reply> {
    const headers = { "idempotency-key": `test/${++this.#sequence}`, ...more };
    for (;;) {
      const reply = await this.call(method, path, { body, headers });
      if (reply.status !== 503) return reply;
      await sleep(20);
    }
  }

  /** Like `settle`, but expects success. Returns the body. */
  async ok(method: string, path: string, body?: string): Promise<string> {
    const { status, text } = await this.settle(method, path, body);
    assertEquals(status < 300, true, text);
    return text;
  }

  async #start(id: number, options: StartOptions): Promise<Server> {
    const { timeoutMs = 20_000 } = options;
    const app = new KvApp({ timeoutMs });
    const http = await listen({ host: "127.0.0.1", port: 0 }, app.fetch);
    const storage = this.#disks.get(id)?.attach() ?? new MemoryStorage();
    this.#disks.set(id, storage);
    const address = `127.0.0.1:${http.address.port}`;
    const host = await RaftHost.start({
      log: false,
      deployment: "groups",
      address: `host-${id}:1`,
      clientAddress: options.advertise?.(address) ?? address,
      storage,
      transport: this.#network.transport(),
      tuning: { tickMs: 10 },
    });
    const machine = new KvMachine();
    const started = new Map<number, StartedGroup<KvGroup, KvMachine>>();
    const catalog = await startCatalog(host, {
      id,
      machine,
      members: this.#members,
      newMachine: () => new KvMachine(),
      onStart(group) {
        started.set(Number(group.name), group);
        app.attachGroup(group);
      },
    });
    app.attach(catalog, machine);
    const stop = async () => {
      app.close();
      await Promise.all([http.close(0), host.stop()]);
    };
    return {
      address,
      app,
      group: catalog.member,
      groups: started,
      host,
      stop,
      storage,
    };
  }
}
