/**
 * Hosts with catalogs in one process. Their disks survive a restart.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { RaftHost, type RaftHostOptions } from "@balsa/raft";
import {
  type Catalog,
  type CatalogOptions,
  startCatalog,
} from "@balsa/raft/catalog";
import {
  type KvAnswer,
  type KvCommand,
  KvMachine,
  type KvQuery,
  type KvResult,
} from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { until } from "../waiting.ts";
import {
  type VirtualTimeOptions,
  withVirtualTime,
} from "../host/virtual_time.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";

export type KvGroup = Catalog<unknown>["member"];

export const WITH_WITNESS = {
  id: undefined,
  members: ["host-1:1", "host-2:1", { address: "host-3:1", role: "witness" }],
} as const;

/** Overrides for the default test options. */
export interface StartOptions
  extends Partial<CatalogOptions<KvCommand, KvResult, KvQuery, KvAnswer>> {
  readonly host?: Partial<RaftHostOptions>;
}

export interface TestHost {
  readonly host: RaftHost;
  readonly catalog: Catalog<KvGroup>;
  /** The messages of the catalog's problems. */
  readonly problems: readonly string[];
}

export class Hosts {
  readonly network: MemoryNetwork = new MemoryNetwork({
    schedule: setImmediate,
  });
  readonly disks: Map<number, MemoryStorage> = new Map();
  readonly #size: number;
  readonly #hosts: RaftHost[] = [];

  constructor(size: number) {
    this.#size = size;
  }

  /** Starts a host without a catalog. */
  async startHost(
    id: number,
    options?: StartOptions["host"],
  ): Promise<RaftHost> {
    const storage = this.disks.get(id)?.attach() ?? new MemoryStorage();
    this.disks.set(id, storage);
    const host = await RaftHost.start({
      log: false,
      deployment: "catalog",
      address: addressOf(id),
      storage,
      transport: this.network.transport(),
      tuning: { tickMs: 10 },
      ...options,
    });
    this.#hosts.push(host);
    return host;
  }

  /** Starts member `id`. It joins if it is not one of the initial members. */
  async start(id: number, options: StartOptions = {}): Promise<TestHost> {
    const { host: ofHost, ...ofCatalog } = options;
    const host = await this.startHost(id, ofHost);
    const problems: string[] = [];
    const members = this.ids.map(addressOf);
    const catalog = await startCatalog(host, {
      id,
      ...id <= this.#size ? { members } : { join: true },
      // Lets a test grow a group of one without a restart.
      ...GUARDED_BOOTSTRAP,
      limits: { timeoutMs: 60_000 },
      newMachine: () => new KvMachine(),
      onProblem: ({ message }) => problems.push(message),
      ...ofCatalog,
    });
    return { host, catalog, problems };
  }

  /** Starts the initial members. */
  async startAll(
    options: (id: number) => StartOptions = () => ({}),
  ): Promise<[TestHost, ...TestHost[]]> {
    const others = this.ids.slice(1).map((id) => this.start(id, options(id)));
    return await Promise.all([this.start(1, options(1)), ...others]);
  }

  async stop(): Promise<void> {
    await Promise.all(this.#hosts.splice(0).map((host) => host.stop()));
  }

  get ids(): number[] {
    return Array.from({ length: this.#size }, (_, at) => at + 1);
  }
}

/** Runs a test in virtual time, and stops its hosts afterwards. */
export async function withHosts(
  size: number,
  test: (hosts: Hosts) => Promise<void>,
  options?: VirtualTimeOptions,
): Promise<void> {
  const hosts = new Hosts(size);
  await withVirtualTime(() => test(hosts).finally(() => hosts.stop()), options);
}

export function addressOf(id: number): string {
  return `host-${id}:1`;
}

export async function put(group: KvGroup, key: string): Promise<void> {
  await group.session().propose({ type: "put", key, value: new Uint8Array() });
}

export async function has(
  group: KvGroup | undefined,
  key: string,
): Promise<boolean | undefined> {
  const answer = await group?.read({ type: "get", key });
  return answer?.type === "get" ? answer.item !== null : undefined;
}

/** Waits until a group has these voters and learners. */
export async function untilMembers(
  group: KvGroup,
  voters: readonly number[],
  learners: readonly number[] = [],
): Promise<void> {
  await until(() => {
    const { conf } = group.status();
    return `${conf.voters}/${conf.learners}/${conf.votersOutgoing}` ===
      `${voters}/${learners}/`;
  });
}
