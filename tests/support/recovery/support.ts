/**
 * Runs members with logs in temporary directories, for tests of the tools.
 *
 * @module
 */
import { cpSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import {
  type GroupOptions,
  type HostEvent,
  type RaftGroup,
  RaftHost,
} from "@balsa/raft";
import type { MemberAddress } from "@balsa/raft/core";
import {
  type KvAnswer,
  type KvCommand,
  KvMachine,
  type KvQuery,
  type KvResult,
} from "@balsa/raft/machines/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { MemoryNetwork } from "@balsa/raft/testing";
import { recordEvents } from "../host/world.ts";
import { temporaryDirectory } from "../temporary_directory.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";

/** A group with the key-value machine. */
export type KvGroup = RaftGroup<KvCommand, KvResult, KvQuery, KvAnswer>;
type KvOptions = Partial<GroupOptions<KvCommand, KvResult, KvQuery, KvAnswer>>;

/** A running member. */
export interface Running {
  readonly host: RaftHost;
  readonly group: KvGroup;
  readonly events: HostEvent[];
}

/** Returns the address of a member in these tests. */
export function addressOf(id: number): string {
  return `member-${id}:1`;
}

/** Returns the members 1 to `count`. */
export function initialMembers(count: number): MemberAddress[] {
  return Array.from(
    { length: count },
    (_, i) => ({ id: i + 1, address: addressOf(i + 1) }),
  );
}

/** A temporary directory, a network and the hosts that run there. */
export class Site {
  readonly directory: string = temporaryDirectory();
  readonly network: MemoryNetwork = new MemoryNetwork();
  readonly #running = new Set<RaftHost>();

  /** Returns a path in the temporary directory. */
  path(name: string): string {
    return join(this.directory, name);
  }

  copy(from: string, to: string): void {
    cpSync(this.path(from), this.path(to), { recursive: true });
  }

  destroy(name: string): void {
    rmSync(this.path(name), { recursive: true });
  }

  /**
   * Starts a host in the directory `name`, with a member of group 1. Stops the
   * host if the member cannot start.
   */
  async start(
    name: string,
    deployment: string,
    options: KvOptions & {
      readonly id: number;
      readonly address?: string | undefined;
    },
  ): Promise<Running> {
    const { address = addressOf(options.id), ...group } = options;
    const events: HostEvent[] = [];
    const host = await RaftHost.start({
      log: false,
      deployment,
      address,
      storage: new WalStorage({ directory: this.path(name) }),
      transport: this.network.transport(),
      tuning: { tickMs: 10 },
    });
    recordEvents(host, events);
    this.#running.add(host);
    const starting = host.startGroup({
      group: 1,
      machine: new KvMachine(),
      limits: { timeoutMs: 20_000 },
      // Lets a test grow a group of one without a restart.
      ...GUARDED_BOOTSTRAP,
      ...group,
    });
    try {
      return { host, group: await starting, events };
    } catch (error) {
      this.#running.delete(host);
      await host.stop();
      throw error;
    }
  }

  async stop(...running: readonly Running[]): Promise<void> {
    for (const { host } of running) {
      this.#running.delete(host);
      await host.stop();
    }
  }

  /** Stops all hosts and removes the directories. */
  async end(): Promise<void> {
    for (const host of this.#running) await host.stop();
    rmSync(this.directory, { recursive: true });
  }
}

/** Runs a test with a new {@linkcode Site}, and removes the site afterwards. */
export async function withSite(
  test: (site: Site) => Promise<void>,
): Promise<void> {
  const site = new Site();
  try {
    await test(site);
  } finally {
    await site.end();
  }
}

/** Writes `count` keys. */
export async function fill(
  group: KvGroup,
  prefix: string,
  count: number,
): Promise<void> {
  for (let i = 0; i < count; i++) {
    const value = new TextEncoder().encode(`value of ${prefix}${i}`);
    await group.propose({ type: "put", key: `${prefix}${i}`, value });
  }
}

/** Returns all keys with their values, as this member reads them. */
export async function contents(
  group: KvGroup,
  consistency: "linearizable" | "stale" = "linearizable",
): Promise<Map<string, string>> {
  const query = { type: "list", prefix: "", after: "", limit: 1_000 } as const;
  const answer = await group.read(query, { consistency });
  if (answer.type !== "list") throw new Error("The answer is not a list");
  return new Map(
    answer.items.map((
      { key, value },
    ) => [key, new TextDecoder().decode(value)]),
  );
}

/**
 * Returns the content of every file in a directory, by path, in hexadecimal.
 */
export function fingerprint(directory: string): Map<string, string> {
  const found = new Map<string, string>();
  const names = readdirSync(directory, { withFileTypes: true });
  for (const entry of names) {
    const path = join(directory, entry.name);
    if (entry.isDirectory()) {
      for (const [name, text] of fingerprint(path)) found.set(name, text);
    } else if (!entry.name.startsWith("lock-")) {
      found.set(path.slice(directory.length), readFileSync(path, "hex"));
    }
  }
  return found;
}
