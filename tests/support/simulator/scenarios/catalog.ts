/**
 * Clients create, use and delete named groups, while an operator changes the
 * servers.
 *
 * @module
 */
import type { Catalog } from "../../../../src/catalog/types.ts";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import type { SimOptions } from "../../../../src/simulator/options/options.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";
import {
  CatalogChecks,
  type NameCall,
  type NameResult,
} from "./catalog_checks.ts";
import { CALL_MS, CatalogHosts, type KvGroup } from "./catalog_hosts.ts";
import { Deployment, type Outcome, type Server } from "./deployment.ts";
import type { Scenario } from "./scenario.ts";

const NAMES = ["a", "b", "c"];
const CALLS = [
  "create",
  "create",
  "createIfMissing",
  "delete",
  "open",
  "write",
  "write",
  "write",
  "write",
  "read",
  "read",
] as const;
const CLIENT_COUNT = 4;
const THINK_MS = 600;
/** How long the hosts get to converge on the catalog after the faults end. */
const CONVERGENCE_MS = 120_000;

export class CatalogScenario implements Scenario {
  readonly deployment: Deployment;
  readonly counts: { ok: number; unknown: number } = { ok: 0, unknown: 0 };
  readonly #checks = new CatalogChecks();
  readonly #hosts: CatalogHosts;
  #lastKey = 0;

  constructor(options: SimOptions, parts: SimParts) {
    this.deployment = new Deployment(
      options,
      parts,
      (server, host) => this.#hosts.run(server, host),
    );
    this.#hosts = new CatalogHosts(this.deployment, this.#checks);
  }

  start(): void {
    const { random, servers } = this.deployment;
    for (const server of servers) server.start();
    this.deployment.spawnUser(() => this.#hosts.operate());
    for (let count = 0; count < CLIENT_COUNT; count++) {
      this.deployment.spawnUser(() => this.#runClient(random.fork("client")));
    }
  }

  async finish(): Promise<void> {
    const { deployment } = this;
    await deployment.runUntil(
      "convergence",
      CONVERGENCE_MS,
      () =>
        this.#hosts.difference() ?? deployment.busy("the operator still waits"),
    );
    await this.#expectProgress();
    await this.#expectProgress(() => this.#hosts.loseServer());
    await this.#expectProgress(() => this.#hosts.loseDisk());
    this.#checks.checkHistories();
  }

  /** After a fault that leaves a quorum, all groups must serve and converge. */
  async #expectProgress(fault?: () => Promise<boolean>): Promise<void> {
    const { deployment } = this;
    deployment.spawnUser(async () => {
      if (await fault?.() !== false) await this.#useAll();
    });
    await deployment.runUntil(
      "progress",
      CONVERGENCE_MS,
      () => deployment.busy("a call still fails") ?? this.#hosts.difference(),
    );
  }

  async #runClient(random: SimRandom): Promise<void> {
    const { deployment } = this;
    while (!deployment.isCalm) {
      const server = random.pick(deployment.servers);
      await this.#call(server, random.pick(CALLS), random.pick(NAMES));
      await deployment.sleep(random.below(THINK_MS));
      // With `force`, the caller confirms that no removed host runs.
      if (this.#hosts.areFixed && random.chance(0.03)) {
        await this.#force(random);
      }
    }
  }

  /** Repeats a forced deletion until it succeeds. */
  async #force(random: SimRandom): Promise<void> {
    const { servers } = this.deployment;
    const name = random.pick(NAMES);
    while (!await this.#call(random.pick(servers), "forceDelete", name)) {
      await this.deployment.sleep(CALL_MS);
    }
  }

  /** Reads every group, and takes a new one through its whole life. */
  async #useAll(): Promise<void> {
    const members = this.#hosts.survivors;
    const { id = 0 } = members.find(({ role }) => role === "voter") ?? {};
    const server = this.#hosts.serverOf(id);
    const steps = [
      ...NAMES.map((name) => ["open", name] as const),
      ...[...this.#hosts.entries.all.keys()].flatMap((name) =>
        [["read", name], ["write", name]] as const
      ),
      ["createIfMissing", "last"],
      ["write", "last"],
      ["delete", "last"],
      // The next fault finds a group that was created after this one.
      ["createIfMissing", "last"],
    ] as const;
    for (const [call, name] of steps) {
      while (!server || !await this.#call(server, call, name)) {
        await this.deployment.sleep(THINK_MS);
      }
    }
  }

  /** Returns true if the call has succeeded. */
  async #call(
    server: Server,
    call: NameCall | "read" | "write",
    name: string,
  ): Promise<boolean> {
    const catalog = this.#hosts.catalogOf(server);
    if (catalog === undefined) return false;
    if (call !== "read" && call !== "write") {
      return await this.#callCatalog(server, catalog, call, name);
    }
    const member = catalog.get(name);
    if (member === undefined) return false;
    return call === "read"
      ? await this.#read(server, member)
      : await this.#write(server, member);
  }

  async #callCatalog(
    server: Server,
    catalog: Catalog<KvGroup>,
    call: NameCall,
    name: string,
  ): Promise<boolean> {
    const { time } = this.deployment;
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
    if (!isOk) this.counts.unknown++;
    this.#checks.record(name, {
      input: call,
      output: isOk ? outcome : undefined,
      invokedAt,
      returnedAt: isOk ? time.now : Infinity,
    });
    return isOk;
  }

  async #write(server: Server, member: KvGroup): Promise<boolean> {
    const key = `${++this.#lastKey}`;
    const invokedAt = this.deployment.time.now;
    const put = { type: "put", key, value: new Uint8Array() } as const;
    const wait = { timeoutMs: CALL_MS };
    const { type } = await this.#run(server, () => member.propose(put, wait));
    if (type !== "ok") return false;
    this.#checks.wrote(member.group, key, invokedAt);
    return true;
  }

  async #read(server: Server, member: KvGroup): Promise<boolean> {
    const expected = this.#checks.keysOf(member.group);
    const query = {
      type: "list",
      prefix: "",
      after: "",
      limit: 1_000,
    } as const;
    const wait = { timeoutMs: CALL_MS };
    const outcome = await this.#run(server, () => member.read(query, wait));
    if (outcome.type !== "ok" || outcome.value.type !== "list") return false;
    const found = new Set(outcome.value.items.map(({ key }) => key));
    const lost = expected.find((key) => !found.has(key));
    if (lost === undefined) return true;
    fail(
      "acknowledgedDurable",
      `Group ${member.group} lacks the acknowledged write ${lost}`,
    );
  }

  async #run<T>(server: Server, work: () => Promise<T>): Promise<Outcome<T>> {
    const outcome = await server.call(CALL_MS + 1_000, work);
    if (outcome.type === "ok") this.counts.ok++;
    const isBug = outcome.type === "failed" && !isRaftError(outcome.error);
    if (isBug) throw outcome.error;
    return outcome;
  }
}
