/**
 * One tenant of the scenario `moves`: the program that moves it (the mover), its
 * client, and the faults that are injected at the mover's steps.
 *
 * @module
 */
import { draftOf, groupOf } from "../../../../src/catalog/entries.ts";
import type { Catalog, StartedGroup } from "../../../../src/catalog/types.ts";
import { isRaftError, RaftError } from "../../../../src/contracts/errors.ts";
import type { GroupId } from "../../../../src/core/types.ts";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import type { KvMachine } from "../../../../src/machines/kv/machine.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import { linksOf } from "../../../../src/simulator/platform/network.ts";
import { present } from "../../present.ts";
import type { MoveStage } from "../marks.ts";
import { CALL_MS, type CatalogHosts, type KvGroup } from "./catalog_hosts.ts";
import type { Deployment, Server } from "./deployment.ts";
import { checkItems, Copies } from "./moves_checks.ts";

export interface Backup {
  readonly name: string;
  readonly chunks: readonly Uint8Array[];
  /** Returns the acknowledged writes that it must contain. */
  readonly keys: () => Set<string>;
}

type Call<T> = (catalog: Catalog<KvGroup>, server: Server) => Promise<T>;

const WAIT = { timeoutMs: CALL_MS };
const RESTORE_MS = 30_000;
const THINK_MS = 400;
/** Long enough for the catalog's leader to cancel a draft. */
const ISOLATION_MS = 8_000;
const ALL = { type: "list", prefix: "", after: "", limit: 1_000 } as const;

export class Tenant {
  /** Why the mover's current job has not succeeded yet. */
  problem: string | undefined;
  readonly #name: string;
  readonly #deployment: Deployment;
  readonly #counts: { ok: number; unknown: number };
  readonly #clusters: readonly CatalogHosts[];
  readonly #random: SimRandom;
  readonly #faultRate: number;
  readonly #copies = new Copies();
  /** The clusters that must have the name. The token changes with a deletion. */
  readonly #homes = new Map<CatalogHosts, symbol>();
  /** The servers that have received each draft. */
  readonly #holders = new Map<string, Set<Server>>();
  readonly #reached = new Set<string>();
  #mover = new AbortController();
  /** The servers of the mover's latest calls. */
  readonly #called = new Map<CatalogHosts, Server>();
  #lastKey = 0;

  constructor(
    name: string,
    { counts, deployment }: {
      counts: { ok: number; unknown: number };
      deployment: Deployment;
    },
    clusters: readonly CatalogHosts[],
  ) {
    this.#name = name;
    this.#deployment = deployment;
    this.#counts = counts;
    this.#clusters = clusters;
    this.#random = deployment.random.fork(name);
    this.#faultRate = this.#random.pick([0.03, 0.1, 0.25]);
  }

  // The mover.

  async create(cluster: CatalogHosts): Promise<void> {
    const options = { ...WAIT, idempotencyKey: this.#newKey() };
    await this.#retry(() =>
      this.#call(
        cluster,
        async (catalog) =>
          await this.#write(cluster, await catalog.create(this.#name, options)),
      )
    );
    this.#homes.set(cluster, Symbol());
  }

  async backUp(cluster: CatalogHosts, { final = false } = {}): Promise<Backup> {
    return present(await this.#retry(() => this.#backUp(cluster, { final })));
  }

  async restore(cluster: CatalogHosts, backup: Backup): Promise<void> {
    const restore = this.#newRestore(cluster);
    await this.#retry(() => restore(backup));
    this.#homes.set(cluster, this.#homes.get(cluster) ?? Symbol());
  }

  /** The mover keeps only its idempotency keys, so it starts over after a failure. */
  async move(from: CatalogHosts, to: CatalogHosts): Promise<void> {
    const [restore, remove] = [this.#newRestore(to), this.#newDeletion(from)];
    await this.#retry(async () => {
      const backup = await this.#backUp(from, { final: true });
      if (backup !== undefined) await restore(backup);
      this.#homes.set(to, this.#homes.get(to) ?? Symbol());
      await remove();
    });
  }

  /** Deletes the name during a restore. */
  async race(cluster: CatalogHosts, backup: Backup): Promise<void> {
    const [restore, remove] = [
      this.#newRestore(cluster),
      this.#newDeletion(cluster),
    ];
    const listed = () =>
      [this.#name, draftOf(this.#name)].flatMap((name) =>
        groupOf(cluster.entries.all.get(name)) ?? []
      );
    const restoring = this.#retry(() =>
      restore(backup).catch((error) => {
        if (!isRaftError(error, "groupDeleted")) throw error;
        this.#deployment.marks.hit("restoreDeleted");
      })
    );
    this.#deployment.spawn(() => restoring);
    await this.#pause(this.#random.pick([300, 1_000, 3_000]));
    const toDelete = listed();
    await this.#retry(remove);
    if (listed().some((group) => toDelete.includes(group))) {
      fail("catalog", `A group of "${this.#name}" has survived a deletion`);
    }
    await restoring;
    if (
      await this.#retry(() =>
        this.#call(cluster, (one) => this.#open(cluster, one))
      )
    ) {
      this.#homes.set(cluster, Symbol());
    }
  }

  #backUp(
    cluster: CatalogHosts,
    { final }: { final: boolean },
  ): Promise<Backup | undefined> {
    return this.#call(cluster, async (catalog, server) => {
      const member = await this.#open(cluster, catalog);
      if (member === undefined) return undefined;
      const copy = this.#copies.see(cluster.name, member.group);
      const before = [...copy.keys];
      this.#called.set(cluster, server);
      if (final) this.#injectFault("fencing", cluster);
      const { signal } = this.#mover;
      const backup = await member.backup({ ...WAIT, final, signal });
      copy.hasEnded ||= final;
      const chunks = [];
      for await (const chunk of backup.chunks()) chunks.push(chunk.slice());
      const name = this.#name;
      if (!final) return { name, chunks, keys: () => new Set(before) };
      if (this.#random.chance(0.5)) await member.snapshot();
      this.#injectFault("fenced", cluster);
      return { name, chunks, keys: () => copy.keys };
    });
  }

  /** Returns a call that keeps its idempotency key across retries. */
  #newRestore(cluster: CatalogHosts): (backup: Backup) => Promise<void> {
    const options = {
      idempotencyKey: this.#newKey(),
      replace: this.#homes.has(cluster),
      timeoutMs: RESTORE_MS,
    };
    return (given) =>
      this.#call(cluster, async (catalog, server) => {
        this.#called.set(cluster, server);
        this.#copies.incoming = given.keys();
        const backup = this.#stream(given, cluster, server);
        const { signal } = this.#mover;
        const from = given.name === this.#name ? undefined : given.name;
        await catalog.create(this.#name, { ...options, backup, from, signal });
      });
  }

  /** Returns a call that keeps its idempotency key across retries. */
  #newDeletion(cluster: CatalogHosts): () => Promise<boolean> {
    const options = { ...WAIT, idempotencyKey: this.#newKey() };
    return () =>
      this.#call(cluster, (catalog, server) => {
        this.#called.set(cluster, server);
        this.#homes.delete(cluster);
        const { signal } = this.#mover;
        return catalog.delete(this.#name, { ...options, signal });
      });
  }

  async *#stream(
    { chunks }: Backup,
    cluster: CatalogHosts,
    { process }: Server,
  ): AsyncGenerator<Uint8Array> {
    const faultyChunk = this.#random.pick(chunks);
    for (const chunk of chunks) {
      await process.outside(this.#pause(30));
      yield chunk.slice();
      if (chunk !== faultyChunk) continue;
      this.#injectFault("loading", cluster);
      // A source that crashes cuts the stream short.
      if (this.#drawFault()) return;
    }
  }

  // The client.

  /** Retries each write until any copy, in either cluster, acknowledges it. */
  async runClient(): Promise<void> {
    let retried: string | undefined;
    while (!this.#deployment.isCalm) {
      await this.#pause(THINK_MS);
      const cluster = this.#random.pick(this.#clusters);
      const kind = this.#random.pick(
        ["write", "write", "stale", "linearizable"] as const,
      );
      await this.#call(cluster, async (catalog) => {
        const member = this.#random.chance(0.2)
          ? await this.#open(cluster, catalog)
          : catalog.get(this.#name);
        if (member === undefined) return;
        if (kind !== "write") return await this.#read(cluster, member, kind);
        const isRetry = retried !== undefined;
        await this.#write(cluster, member, {
          key: retried ??= this.#newKey(),
          isRetry,
        });
        // A client may also miss the acknowledgment.
        if (this.#random.chance(0.7)) retried = undefined;
      }).catch(requireRaftError);
    }
  }

  async #open(
    cluster: CatalogHosts,
    catalog: Catalog<KvGroup>,
  ): Promise<KvGroup | undefined> {
    const home = this.#homes.get(cluster);
    const member = await catalog.open(this.#name, WAIT);
    if (member || !home || home !== this.#homes.get(cluster)) return member;
    fail("catalog", `Cannot open "${this.#name}", which nobody has deleted`);
  }

  async #write(
    cluster: CatalogHosts,
    member: KvGroup,
    { key = this.#newKey(), isRetry = false } = {},
  ): Promise<void> {
    const copy = this.#copies.see(cluster.name, member.group);
    const { hasEnded, keys, label, tokens } = copy;
    const put = { type: "put", key, value: new Uint8Array() } as const;
    this.#counts.unknown++;
    const { result } = await member.session(key).propose(put, {
      ...WAIT,
      sequence: 1,
    });
    this.#counts.unknown--;
    this.#counts.ok++;
    keys.add(key);
    // A retry may get the result of an earlier attempt.
    if (isRetry || result.type !== "put") return;
    if (hasEnded) {
      fail(
        "catalog",
        `${label} accepts writes after its final backup or replacement`,
      );
    }
    tokens.push({ revision: result.revision, term: member.status().term });
  }

  async #read(
    cluster: CatalogHosts,
    member: KvGroup,
    consistency: "linearizable" | "stale",
  ): Promise<void> {
    const copy = this.#copies.see(cluster.name, member.group);
    const expected = consistency === "stale" ? copy.restored : [...copy.keys];
    const answer = await member.read(ALL, { ...WAIT, consistency });
    checkItems(copy, answer.type === "list" ? answer.items : [], expected);
  }

  // Checks and faults.

  checkStart(
    cluster: string,
    { machine, member }: StartedGroup<KvGroup, KvMachine>,
  ): void {
    const copy = this.#copies.see(cluster, member.group);
    const answer = machine.query(ALL);
    checkItems(copy, answer.type === "list" ? answer.items : [], copy.restored);
  }

  async checkEnd(): Promise<void> {
    for (const cluster of this.#clusters) {
      await this.#retry(() =>
        this.#call(cluster, async (catalog) => {
          const member = await this.#open(cluster, catalog);
          if (member === undefined) return;
          if (!this.#homes.has(cluster)) {
            fail("catalog", `"${this.#name}" has returned to ${cluster.name}`);
          }
          await this.#write(cluster, member);
          await this.#read(cluster, member, "linearizable");
        })
      );
    }
    this.#copies.checkTokens();
  }

  /** Follows the hidden steps of a restore, after each event of a server. */
  observe(cluster: CatalogHosts, server: Server): void {
    const { all } = cluster.entries;
    const [entry, draft] = [all.get(this.#name), all.get(draftOf(this.#name))];
    if (entry?.stage === "active") {
      if (entry.isRestored && this.#reach("promoted", cluster, entry.group)) {
        this.#copies.see(cluster.name, entry.group);
        this.#writeEverywhere();
      }
    } else if (this.#homes.has(cluster)) {
      fail("catalog", `"${this.#name}" has left the list of ${cluster.name}`);
    } else if (entry?.stage === "deleting") {
      this.#reach("deleting", cluster, entry.group);
    }
    if (draft?.stage !== "restoring" && draft?.stage !== "accepted") return;
    const { group, stage } = draft;
    const holders = this.#holders.get(cluster.name + group) ?? new Set();
    this.#holders.set(cluster.name + group, holders);
    if (
      !holders.has(server) && server.host?.member(group)?.status().lastIndex
    ) {
      if (holders.add(server).size === 2) {
        this.#injectFault("replicating", cluster);
      }
    }
    const isNew = this.#reach(stage, cluster, group);
    if (stage === "restoring") return;
    if (
      isNew && cluster.areFixed &&
      holders.size <= present(cluster.status).conf.voters.length / 2
    ) {
      fail("catalog", `Group ${group} was accepted with data on a minority`);
    }
    const old = server.host?.member(groupOf(entry) ?? 0);
    if (old instanceof LocalGroup && old.isStopping()) {
      this.#reach("switching", cluster, group);
    }
  }

  /**
   * Writes through every host right after a switch, while they may disagree on the
   * tenant's group. The client would rarely hit that moment.
   */
  #writeEverywhere(): void {
    for (const cluster of this.#clusters) {
      for (const server of cluster.servers) {
        const member = cluster.catalogOf(server)?.get(this.#name);
        if (member === undefined) continue;
        this.#deployment.spawn(async () => {
          await server.process.run(() => this.#write(cluster, member)).catch(
            requireRaftError,
          );
        });
      }
    }
  }

  /** Returns true the first time that a group is seen at a stage. */
  #reach(stage: MoveStage, cluster: CatalogHosts, group: GroupId): boolean {
    const key = `${cluster.name} ${group} ${stage}`;
    if (this.#reached.has(key)) return false;
    this.#reached.add(key);
    this.#injectFault(stage, cluster);
    return true;
  }

  /** May crash the mover, a host or a whole cluster, or isolate a host. */
  #injectFault(stage: MoveStage, cluster: CatalogHosts): void {
    if (!this.#drawFault()) return;
    const { marks, network } = this.#deployment;
    const random = this.#random;
    const kind = random.pick(
      ["hostCrashed", "hostCrashed", "hostIsolated", "moverCrashed"] as const,
    );
    const target = random.chance(0.8) ? cluster : random.pick(this.#clusters);
    const { servers } = target;
    const server = random.chance(0.7) && this.#called.get(target) ||
      random.pick(servers);
    this.#deployment.spawn(async () => {
      await this.#pause(random.pick([0, 10, 100]));
      marks.hit(`${kind}:${stage}`);
      if (kind === "moverCrashed") {
        this.#mover.abort(new RaftError("stopped", "The mover has crashed"));
      } else if (kind === "hostCrashed") {
        for (const one of random.chance(0.2) ? servers : [server]) {
          one.restart();
        }
      } else {
        const links = linksOf(
          server.number,
          servers.map(({ number }) => number),
        );
        network.cut(links);
        await this.#pause(ISOLATION_MS);
        network.heal(links);
      }
    });
  }

  #drawFault(): boolean {
    return !this.#deployment.isCalm && this.#random.chance(this.#faultRate);
  }

  /** Calls a random host, and waits until the call or its process has ended. */
  async #call<T>(cluster: CatalogHosts, call: Call<T>): Promise<T> {
    const hosts = cluster.survivors.filter(({ role }) => role !== "witness");
    const server = hosts.length > 0 &&
      cluster.serverOf(this.#random.pick(hosts).id);
    const catalog = server && cluster.catalogOf(server);
    if (catalog) {
      const { process } = server;
      const running = process.outside(
        process.run(async () => ({ value: await call(catalog, server) })),
      );
      do {
        const done = await Promise.race([
          running,
          this.#deployment.sleep(THINK_MS),
        ]);
        if (done) return done.value;
      } while (!process.isOver);
    }
    throw new RaftError("unreachable", "The host is down");
  }

  async #retry<T>(job: () => Promise<T>): Promise<T> {
    for (;; await this.#pause(THINK_MS)) {
      if (this.#mover.signal.aborted) this.#mover = new AbortController();
      try {
        const result = await job();
        this.problem = undefined;
        return result;
      } catch (error) {
        this.problem = `a job on "${this.#name}" still fails: ${
          requireRaftError(error).message
        }`;
      }
    }
  }

  #pause(maxMs: number): Promise<void> {
    return this.#deployment.sleep(this.#random.below(maxMs));
  }

  #newKey(): string {
    return `${this.#name}/${++this.#lastKey}`;
  }
}

function requireRaftError(error: unknown): RaftError {
  if (isRaftError(error)) return error;
  throw error;
}
