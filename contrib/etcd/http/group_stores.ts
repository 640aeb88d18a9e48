/**
 * Finds the store that may answer a request to a group. The name of each group
 * in the catalog is its number.
 *
 * @module
 */
import type { Catalog } from "@balsa/raft/catalog";
import type { KvMachine } from "@balsa/raft/machines/kv";
import {
  noSuchGroup,
  type Problem,
  sleep,
  unavailable,
} from "../internal/server.ts";
import { hasStarted, startRevisions } from "./group_revisions.ts";
import { formatClusterId } from "./receiver.ts";
import { type KvGroup, KvStore } from "./store.ts";

/** The first group of a server, which lists the others. */
export const FIRST_GROUP = 1;
/** The number of a group in a path. */
export const GROUP_NUMBER = /^[1-9]\d{0,14}$/;

/** The groups of this member. */
export class GroupStores {
  /** The running groups by their numbers. */
  readonly running = new Map<number, KvStore>();
  readonly #timeoutMs: number;
  readonly #deployment: string | undefined;
  /** Aborts when the first group runs. */
  readonly #started = new AbortController();
  #catalog: Catalog<KvGroup> | undefined;

  constructor(timeoutMs: number, deployment?: string) {
    this.#timeoutMs = timeoutMs;
    this.#deployment = deployment;
  }

  /** @throws {Problem} 503, until the first group runs. */
  get catalog(): Catalog<KvGroup> {
    if (this.#catalog === undefined) throw starting();
    return this.#catalog;
  }

  /** The ID of the cluster. */
  get cluster(): string {
    const { clusterId } = this.catalog.member.status().conf;
    return formatClusterId(clusterId, this.#deployment);
  }

  /** Adds the first group, and resumes the requests that wait for it. */
  addFirst(catalog: Catalog<KvGroup>, machine: KvMachine): void {
    this.#catalog = catalog;
    this.add(FIRST_GROUP, catalog.member, machine);
    this.#started.abort();
  }

  add(number: number, group: KvGroup, machine: KvMachine): void {
    this.running.set(number, new KvStore(group, machine, this.#timeoutMs));
  }

  /**
   * Waits until the member has started, and returns its store. A proxy sends
   * requests as soon as the port is open, and would pass an early 503 on to its
   * clients.
   */
  async first(): Promise<KvStore> {
    if (this.#catalog === undefined) {
      await sleep(this.#timeoutMs, { signal: this.#started.signal });
    }
    return this.#get(FIRST_GROUP);
  }

  /** Returns the store of a group if it can serve without further checks. */
  usable(group: number): KvStore | undefined {
    const store = this.running.get(group);
    if (store === undefined || group === FIRST_GROUP) return store;
    // Until the catalog is ready, a running group may be a deleted one.
    const isListed = this.#catalog?.get(`${group}`) === store.group;
    return isListed && hasStarted(store) ? store : undefined;
  }

  /**
   * Returns the store of a group. A new group does not start on all members at
   * the same time, and a member that has just started may still run a deleted
   * group. In both cases, the catalog decides.
   *
   * @param isStale True for a stale read, which must work without a quorum.
   */
  async open(group: number, isStale = false): Promise<KvStore> {
    const first = await this.first();
    const known = isStale ? this.running.get(group) : this.usable(group);
    if (known !== undefined) return known;
    const wait = { timeoutMs: this.#timeoutMs };
    if (!await this.catalog.open(`${group}`, wait)) throw noSuchGroup(group);
    const store = this.#get(group);
    if (!isStale && !hasStarted(store)) {
      await startRevisions(first, store, group);
    }
    return store;
  }

  #get(group: number): KvStore {
    const store = this.running.get(group);
    if (store !== undefined) return store;
    throw this.#catalog === undefined ? starting() : noSuchGroup(group);
  }
}

export function starting(): Problem {
  return unavailable("starting", "Cannot serve: the member is starting");
}
