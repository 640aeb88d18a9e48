/**
 * Clients that race to create, use and delete a few names. Their calls must be
 * linearizable.
 *
 * @module
 */
import type { Catalog } from "../../../../../src/catalog/types.ts";
import { isRaftError } from "../../../../../src/contracts/errors.ts";
import type { AnyGroup } from "../../../../../src/host/raft_group.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import { present } from "../../../present.ts";
import type { Outcome, Server } from "../deployment.ts";
import { CALL_MS, type Cluster } from "./cluster.ts";
import { ALL, type KvGroup } from "./machines.ts";
import type { NameCall, NameResult } from "./name_checks.ts";
import type { World } from "./site.ts";

const CALLS = [
  "create",
  "create",
  "createIfMissing",
  "delete",
  "open",
  "write",
  "write",
  "write",
  "read",
] as const;
const THINK_MS = 600;

export class Churn {
  readonly #world: World;
  readonly #cluster: Cluster;
  /** A recovery can undo calls, so each cluster has names of its own. */
  readonly #names: readonly string[];
  #lastKey = 0;

  constructor(world: World, cluster: Cluster) {
    this.#world = world;
    this.#cluster = cluster;
    this.#names = ["x", "y"].map((name) => `${name} of ${cluster.name}`);
  }

  async runClient(random: SimRandom): Promise<void> {
    const { deployment } = this.#world;
    const cluster = this.#cluster;
    while (!deployment.isCalm && !cluster.isLost) {
      const name = random.pick(this.#names);
      await this.#call(random.pick(cluster.servers), random.pick(CALLS), name);
      await deployment.sleep(random.below(THINK_MS));
      if (this.#world.has("changeHosts") || !random.chance(0.03)) continue;
      // A forced deletion has to be repeated until it succeeds.
      while (
        !cluster.isLost &&
        !await this.#call(random.pick(cluster.servers), "forceDelete", name)
      ) await deployment.sleep(THINK_MS);
    }
  }

  /** Reads every name, and takes a new one through its whole life. */
  async useAll(): Promise<void> {
    const cluster = this.#cluster;
    const { id = 0 } = cluster.survivors.find(({ role }) => role === "voter") ??
      {};
    const server = present(cluster.serverOf(id));
    const listed = this.#names.filter((name) => cluster.entries.all.has(name));
    const last = `last of ${cluster.name}`;
    const steps = [
      ...this.#names.map((name) => ["open", name] as const),
      ...listed.flatMap((name) => [["read", name], ["write", name]] as const),
      ["createIfMissing", last],
      ["write", last],
      ["delete", last],
    ] as const;
    for (const [call, name] of steps) {
      while (!await this.#call(server, call, name)) {
        await this.#world.deployment.sleep(THINK_MS);
      }
    }
  }

  /** Returns true if the call has succeeded. */
  async #call(
    server: Server,
    call: NameCall | "read" | "write",
    name: string,
  ): Promise<boolean> {
    const catalog = this.#cluster.catalogOf(server);
    if (catalog === undefined) return false;
    if (call !== "read" && call !== "write") {
      return await this.#callCatalog(server, catalog, call, name);
    }
    const member = catalog.get(name) as KvGroup | undefined;
    if (member === undefined) return false;
    return call === "read"
      ? await this.#read(server, member)
      : await this.#write(server, member);
  }

  async #callCatalog(
    server: Server,
    catalog: Catalog<AnyGroup>,
    call: NameCall,
    name: string,
  ): Promise<boolean> {
    const { time } = this.#world.deployment;
    const invokedAt = time.now;
    const wait = { timeoutMs: CALL_MS };
    const outcome = await this.#run(server, async (): Promise<NameResult> => {
      const force = call === "forceDelete";
      if (call === "delete" || force) {
        return await catalog.delete(name, { ...wait, force });
      }
      if (call === "open") {
        return (await catalog.open(name, wait))?.group ?? false;
      }
      const ifMissing = call === "createIfMissing";
      return await catalog.create(name, { ...wait, ifMissing }).then(
        ({ group }) => group,
        (error) => {
          if (isRaftError(error, "groupExists")) return true;
          throw error;
        },
      );
    });
    const isOk = outcome.type === "ok";
    const hasNoEffect = call === "open" || outcome.type === "failed" &&
        isRaftError(outcome.error) && outcome.error.outcome === "notAppended";
    if (!isOk && hasNoEffect) return false;
    if (!isOk) this.#world.counts.unknown++;
    this.#cluster.checks.record(name, {
      input: call,
      output: isOk ? outcome : undefined,
      invokedAt,
      returnedAt: isOk ? time.now : Infinity,
    });
    return isOk;
  }

  async #write(server: Server, member: KvGroup): Promise<boolean> {
    const key = `${++this.#lastKey}`;
    const invokedAt = this.#world.deployment.time.now;
    const put = { type: "put", key, value: new Uint8Array() } as const;
    const wait = { timeoutMs: CALL_MS };
    const outcome = await this.#run(server, () => member.propose(put, wait));
    if (outcome.type !== "ok") {
      return outcome.type === "failed" &&
        isRaftError(outcome.error, "storeFull");
    }
    this.#cluster.checks.wrote(member.group, key, invokedAt);
    return true;
  }

  async #read(server: Server, member: KvGroup): Promise<boolean> {
    const expected = this.#cluster.checks.keysOf(member.group);
    const wait = { timeoutMs: CALL_MS };
    const outcome = await this.#run(server, () => member.read(ALL, wait));
    if (outcome.type !== "ok" || outcome.value.type !== "list") return false;
    const found = new Set(outcome.value.items.map(({ key }) => key));
    const lost = expected.find((key) => !found.has(key));
    if (lost === undefined) return true;
    fail(
      "acknowledgedDurable",
      `Group ${member.group} is missing the acknowledged write ${lost}`,
    );
  }

  async #run<T>(server: Server, work: () => Promise<T>): Promise<Outcome<T>> {
    const outcome = await server.call(CALL_MS + 1_000, work);
    if (outcome.type === "ok") this.#world.counts.ok++;
    const isBug = outcome.type === "failed" && !isRaftError(outcome.error);
    if (isBug) throw outcome.error;
    return outcome;
  }
}
