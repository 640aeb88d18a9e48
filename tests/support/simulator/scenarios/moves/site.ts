/**
 * A service on one cluster, through all its recoveries. It runs the application
 * on each host, makes the calls, and checks the invariants of a whole cluster.
 *
 * @module
 */
import { HostView } from "../../../../../src/admin/cluster/host_view.ts";
import {
  CATALOG_GROUP,
  type CatalogEntry,
  groupOf,
  ownerOf,
} from "../../../../../src/catalog/list/entries.ts";
import type {
  Catalog,
  StartedGroup,
} from "../../../../../src/catalog/types.ts";
import {
  isRaftError,
  RaftError,
  type RaftErrorCode,
} from "../../../../../src/contracts/errors.ts";
import { RESERVE } from "../../../../../src/contracts/machine_internals.ts";
import type { StopReason } from "../../../../../src/contracts/status.ts";
import type { GroupId } from "../../../../../src/core/types.ts";
import type { AnyGroup } from "../../../../../src/host/raft_group.ts";
import { QUOTA_RATIO } from "../../../../../src/machines/define/idempotency.ts";
import type { KvMachine } from "../../../../../src/machines/kv/machine.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import { present } from "../../../present.ts";
import type { Deployment, Server } from "../deployment.ts";
import {
  Cluster,
  type ClusterOptions,
  type ClusterProgram,
} from "./cluster.ts";
import { Copies, type Move } from "./copies.ts";
import { newMachine, PlantedBug, type Release } from "./machines.ts";
import { type Operation, PairTracker } from "./operations.ts";

/** The part of a tenant that runs in its hosts. */
interface TenantProgram {
  onStart(
    site: Site,
    server: Server,
    started: StartedGroup<AnyGroup, KvMachine>,
  ): void;
}

/** What the parts of the scenario share. */
export interface World {
  readonly deployment: Deployment;
  readonly counts: { ok: number; unknown: number };
  /** False if only the operators disturb the clusters. */
  readonly hasFaults: boolean;
  readonly sites: readonly Site[];
  readonly tenants: ReadonlyMap<string, TenantProgram>;
  /** The plans that movers have proposed, by id. */
  readonly moves: Map<string, Move>;
  /** The number of the latest bug that was triggered, and of the latest fix. */
  readonly bugs: { triggered: number; fixed: number };
  /** Returns true if this seed draws the operation. */
  has(operation: Operation): boolean;
  /** Sleeps for a random time of up to `maxMs`. */
  pause(random: SimRandom, maxMs: number): Promise<void>;
  /** Restarts all hosts that miss the latest fix. */
  deployFix(): Promise<void>;
  /** Returns a text that no other call returns. */
  newKey(prefix: string): string;
}

export type Call<T> = (
  catalog: Catalog<AnyGroup>,
  server: Server,
) => Promise<T>;

/** How a call may fail. */
export interface Expectation {
  /** Describes the call in a failure. */
  readonly what: string;
  /** Refusals that end the retries, and are returned. */
  readonly final?: readonly RaftErrorCode[];
  /** Returns true if the call's own group has been unable to serve since then. */
  readonly isExcused?: (since: number) => boolean;
}

/** The application's part of a process. */
interface Running {
  readonly catalog: Catalog<AnyGroup>;
  readonly view: HostView;
}

const RETRY_MS = 400;
/** A cluster recovers from a restart or a change of its hosts within this time. */
const SETTLE_MS = 5_000;
/** An undisturbed call fails at most this often, for example if it loses a race. */
export const MAX_FAILURES = 3;
/** Work that takes longer must be listed as a problem. */
const PROBLEM_MS = 20_000;

export class Site implements ClusterProgram {
  readonly name: string;
  readonly copies: Copies;
  readonly pairs: PairTracker;
  readonly maxGroupBytes: number;
  cluster: Cluster;
  /** The clusters that recoveries have replaced. */
  readonly lost: Cluster[] = [];
  /** The number of members that a planted bug has stopped. */
  failureCount = 0;
  /** The version that a server runs, unless `versions` has another. */
  version: Release["version"] = 1;
  /** The version that a server runs from its next start. */
  readonly versions = new Map<Server, Release["version"]>();
  /** The names whose data a recovery has lost, until the operator deletes them. */
  missing = new Set<string>();
  /** Why each call of `retry` has not succeeded yet. */
  readonly waiting = new Map<Expectation, string>();
  /** Called when a mover has fenced one of its groups. */
  onFence = (): void => {};
  /** Called before a mover ends a move to this site. Returns true if it dies. */
  onArrival = (): Promise<boolean> => Promise.resolve(false);
  readonly #world: World;
  readonly #random: SimRandom;
  readonly #releases = new WeakMap<object, Release & { since: number }>();
  readonly #running = new WeakMap<object, Running>();
  #voters = "";
  readonly #pendingSince = new Map<string, number>();
  #observed = 0;
  #disturbedAt = 0;
  #changedAt = 0;
  #endWitness: (() => void) | undefined;

  constructor(world: World, name: string, size: number) {
    const { marks, random } = world.deployment;
    this.name = name;
    this.#world = world;
    this.#random = random.fork(name);
    this.copies = new Copies(
      name,
      (name) => world.tenants.has(name),
      world.moves,
    );
    this.pairs = new PairTracker(marks);
    const isLimited = world.has("fill") && this.#random.chance(0.3);
    this.maxGroupBytes = isLimited ? 200_000 : 2 ** 40;
    this.cluster = this.newCluster({ name, size });
  }

  newCluster(
    options: Pick<
      ClusterOptions,
      "deploymentName" | "firstId" | "name" | "size"
    >,
  ): Cluster {
    const mayHaveWitness = this.#world.has("witness");
    return new Cluster(this.#world.deployment, {
      ...options,
      mayHaveWitness,
      program: this,
    });
  }

  /** The number of recoveries so far. */
  get epoch(): number {
    return this.lost.length;
  }

  get #now(): number {
    return this.#world.deployment.time.now;
  }

  /** The servers that are meant to run. */
  get servers(): Server[] {
    return this.cluster.servers.filter(({ isRetired }) => !isRetired);
  }

  /** Returns the release of a server's current process. */
  releaseOf(server: Server): Release & { since: number } {
    const release = this.#releases.get(server.process) ?? {
      version: this.versions.get(server) ?? this.version,
      fixed: this.#world.bugs.fixed,
      since: this.#now,
    };
    this.#releases.set(server.process, release);
    return release;
  }

  viewOf({ process }: Server): HostView {
    return present(this.#running.get(process)).view;
  }

  // The application.

  newMachine(server: Server, name: string): KvMachine {
    return newMachine(name, this.releaseOf(server), server.process);
  }

  onCatalog(server: Server, catalog: Catalog<AnyGroup>): void {
    const view = new HostView(present(server.host), CATALOG_GROUP);
    view.adopt(catalog.member);
    const { process } = server;
    view.pause = (ms) => process.outside(this.#world.deployment.sleep(ms));
    this.#running.set(process, { catalog, view });
    this.releaseOf(server);
  }

  onStart(server: Server, started: StartedGroup<AnyGroup, KvMachine>): void {
    this.observe(server);
    this.#world.tenants.get(started.name)?.onStart(this, server, started);
  }

  onDeletion(server: Server, group: GroupId): void {
    this.observe(server);
    this.copies.checkDeletion(group, server.address);
  }

  /** A member may stop for a planted bug, or because its release is too old. */
  mayStop({ cause, code }: StopReason, server: Server): boolean {
    const isPlanted = cause instanceof PlantedBug;
    if (isPlanted) this.failureCount++;
    return isPlanted ||
      code === "unsupportedFormat" && this.releaseOf(server).version === 1;
  }

  onChange(): void {
    this.#changedAt = this.#disturbedAt = this.#now;
  }

  /** A removed host must stay until the groups that count it have let it go. */
  onExit(server: Server): void {
    const { id } = present(this.cluster.catalogOf(server)).member;
    if (this.#world.hasFaults) return;
    for (const { group, isDiscarded, label } of this.copies.all.values()) {
      const confs = this.servers.flatMap(({ process }) =>
        this.#running.get(process)?.view.find(group)?.status().conf ?? []
      );
      const [newest] = confs.sort((a, b) => b.version - a.version);
      const isComplete = confs.length === this.servers.length;
      if (isDiscarded || !isComplete || !newest?.voters.includes(id)) continue;
      // A witness has a vote before it has stored anything.
      const own = this.#running.get(server.process)?.view.find(group)?.status();
      if (newest.witnesses.includes(id) && !own?.lastIndex) continue;
      fail(
        "acknowledgedDurable",
        `The removed member ${id} exits, although it is still a voter of ${label}`,
      );
    }
  }

  // Calls.

  /** Returns true if nothing has disturbed the cluster since well before `time`. */
  isSteadySince(time: number): boolean {
    this.#noteDisturbance();
    return this.#disturbedAt < time - SETTLE_MS;
  }

  /** Calls a random host, and waits until the call or its process has ended. */
  async call<T>(call: Call<T>): Promise<T> {
    const { cluster } = this;
    const hosts = cluster.survivors.filter(({ role }) => role !== "witness");
    const server = hosts.length > 0 &&
      cluster.serverOf(this.#random.pick(hosts).id);
    const catalog = server && cluster.catalogOf(server);
    if (!catalog) {
      throw new RaftError("unreachable", "The host is down", {
        outcome: "notAppended",
      });
    }
    const { process } = server;
    const running = process.outside(
      process.run(async () => ({ value: await call(catalog, server) })),
    );
    do {
      const done = await Promise.race([
        running,
        this.#world.deployment.sleep(RETRY_MS),
      ]);
      if (done) return done.value;
    } while (!process.isOver);
    throw new RaftError("unreachable", "The host has crashed", {
      outcome: "unknown",
    });
  }

  /**
   * Returns the result or the error of a call. Mixed releases, a full host and a
   * failed neighbor are not faults, so they must not make it time out.
   */
  async attempt<T>(
    { isExcused, what }: Expectation,
    call: Call<T>,
  ): Promise<T | RaftError> {
    const startedAt = this.#now;
    try {
      return await this.call(call);
    } catch (error) {
      if (!isRaftError(error)) throw error;
      const isHang = error.code === "timeout" && this.isSteadySince(startedAt);
      if (!isHang || isExcused?.(startedAt)) return error;
      fail(
        "progress",
        `${what} hangs in ${this.name} without a fault: ${error.message}`,
      );
    }
  }

  /** Repeats a call. Only a disturbance allows more than a few attempts. */
  async retry<T>(expected: Expectation, call: Call<T>): Promise<T | RaftError> {
    const { final = [], isExcused, what } = expected;
    for (let failures = 0;; await this.#world.pause(this.#random, RETRY_MS)) {
      const startedAt = this.#now;
      const result = await this.attempt(expected, call);
      if (!isRaftError(result) || final.includes(result.code)) {
        this.waiting.delete(expected);
        return result;
      }
      this.waiting.set(
        expected,
        `${what} still fails in ${this.name}: ${result.message}`,
      );
      if (!this.isSteadySince(startedAt) || isExcused?.(startedAt)) continue;
      await this.#world.deployment.sleep(1_000);
      if (++failures > MAX_FAILURES) {
        fail("progress", present(this.waiting.get(expected)));
      }
    }
  }

  // Checks.

  /** Called after each event of a server. */
  observe(server: Server): void {
    const { cluster } = this;
    if (server.cluster !== cluster.name) return;
    cluster.update(server);
    const { entries } = cluster;
    if (entries.revision === this.#observed || entries.revision === 0) return;
    this.#observed = entries.revision;
    this.copies.observe(entries);
  }

  /** Called several times a second. */
  check(): void {
    this.#noteDisturbance();
    const hasWitness = Boolean(this.cluster.status?.conf.witnesses.length);
    if (hasWitness) this.#endWitness ??= this.pairs.begin("witness");
    if (!hasWitness || this.#random.chance(0.05)) {
      this.#endWitness?.();
      this.#endWitness = undefined;
    }
    this.checkVersions();
    for (const server of this.servers) {
      const running = this.#running.get(server.process);
      if (!server.isUp || running === undefined) continue;
      const { conf, id, ready } = running.catalog.member.status();
      const hasList = ready && !conf.witnesses.includes(id);
      if (!hasList || !this.isSteadySince(this.#now)) continue;
      this.#checkQuota(running);
      for (const entry of this.cluster.entries.all.values()) {
        this.#checkVisible(server, running, entry);
      }
    }
  }

  #noteDisturbance(): void {
    const { deployment, hasFaults } = this.#world;
    // A recovered cluster has no members until its slow replay has ended.
    const { appliedIndex = 0, commitIndex = 0 } =
      this.cluster.entries.revision === 0 && this.cluster.status || {};
    const isDisturbed = hasFaults && !deployment.isCalm ||
      appliedIndex < commitIndex ||
      this.servers.length === 0 ||
      this.servers.some(({ isStopping, isUp, process }) =>
        !isUp || isStopping || !this.#running.has(process)
      );
    const starts = this.servers.map((one) => this.releaseOf(one).since);
    this.#disturbedAt = isDisturbed
      ? this.#now
      : Math.max(this.#disturbedAt, ...starts);
  }

  /** No version rises while an old voter runs. */
  checkVersions(): void {
    // A new host may get its vote long after it was added.
    const voters = `${this.cluster.status?.conf.voters}`;
    if (voters !== this.#voters) this.#changedAt = this.#now;
    this.#voters = voters;
    for (const server of this.servers) {
      const running = this.#running.get(server.process);
      if (server.isUp && running) this.#checkVersionsOn(running);
    }
  }

  #checkVersionsOn({ catalog }: Running): void {
    for (const { group, name } of catalog.list()) {
      const copy = this.copies.all.get(group);
      if (copy === undefined || copy.isUpgraded) continue;
      const member = catalog.get(name);
      if (member?.group !== group) continue;
      copy.isUpgraded = member.status().versions?.stored === 2;
      if (!copy.isUpgraded || this.#world.hasFaults) continue;
      const since = this.#now - 2 * SETTLE_MS;
      const old = this.cluster.survivors.find(({ id, role }) => {
        // A recovered group that has been down may not have that host yet.
        if (copy.isRecovered && !member.status().conf.voters.includes(id)) {
          return;
        }
        const server = this.cluster.serverOf(id);
        const release = server?.isUp && !server.isStopping &&
          this.releaseOf(server);
        return role === "voter" && release && release.version === 1 &&
          Math.max(release.since, this.#changedAt) < since;
      });
      if (old === undefined) continue;
      fail(
        "catalog",
        `The version of ${copy.label} has risen, although member ${old.id} runs the old release`,
      );
    }
  }

  /**
   * A group and its replacement both need room, so drafts do not count, even once
   * a recovery has kept them as unclaimed.
   */
  #checkQuota({ view }: Running): void {
    const { maxStateBytes = Infinity } = view.usage() ?? {};
    const unclaimed = view.unclaimed();
    const bytes = view.list()
      .filter(({ member }) => !unclaimed.has(member?.group ?? 0))
      .reduce((sum, { member }) => sum + (member?.status().stateBytes ?? 0), 0);
    const maxBytes = maxStateBytes * (1 + RESERVE + QUOTA_RATIO);
    if (bytes <= maxBytes || this.#world.hasFaults) return;
    fail(
      "catalog",
      `A host of ${this.name} has ${bytes} bytes of state, but its quota is ${maxStateBytes}`,
    );
  }

  /** Unfinished work shows in `balsa groups`, and later as a problem. */
  #checkVisible(
    server: Server,
    { catalog, view }: Running,
    entry: CatalogEntry,
  ): void {
    const { name, revision, stage } = entry;
    if (stage === "active" && !entry.move || stage === "reserved") return;
    const key =
      `${server.number} ${server.process.generation} ${name} ${revision}`;
    const since = this.#pendingSince.get(key) ?? this.#now;
    this.#pendingSince.set(key, since);
    const isIn = (texts: readonly string[]) =>
      texts.some((text) => text.includes(JSON.stringify(ownerOf(entry))));
    const isUnclaimed = stage === "unclaimed";
    const ageMs = this.#now - since;
    if (ageMs < 2_000) return;
    const isShown = isIn(
      isUnclaimed ? [...view.unclaimed().values()] : view.pending().map(String),
    );
    const needsProblem = isUnclaimed ||
      stage !== "restoring" && ageMs > PROBLEM_MS;
    const problems = [catalog.member, view.find(groupOf(entry))]
      .flatMap((member) => member?.problems() ?? [])
      .map(({ message }) => message);
    if (isShown && (!needsProblem || isIn(problems))) return;
    fail(
      "catalog",
      `${server.address} does not report that "${ownerOf(entry)}" is ${stage}`,
    );
  }
}
