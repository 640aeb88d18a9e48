/**
 * Draws every operation on a catalog during, and after, every other. Two sites
 * serve a few tenants, while operators restore, move, upgrade and recover them.
 * `docs/internals/simulator.md` lists the invariants.
 *
 * @module
 */
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type {
  InternalSimOptions,
  SimOptions,
} from "../../../../src/simulator/options/options.ts";
import { CALM_NETWORK } from "../../../../src/simulator/platform/network.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";
import { present } from "../../present.ts";
import { Deployment, type Server } from "./deployment.ts";
import type { Move } from "./moves/copies.ts";
import { type Backup, Jobs } from "./moves/jobs.ts";
import { isShop, type Shop } from "./moves/machines.ts";
import { type Operation, OPERATIONS } from "./moves/operations.ts";
import { Operators } from "./moves/operators.ts";
import { Site, type World } from "./moves/site.ts";
import { Tenant } from "./moves/tenant.ts";
import type { Scenario } from "./scenario.ts";

/** The first letter is the family, whose members can be cloned from each other. */
const NAMES = ["a", "a1", "a2", "b", "b1"];
const JOBS = [
  "create",
  "delete",
  "restore",
  "clone",
  "replace",
  "cancel",
  "move",
] as const;
const CHECK_MS = 250;
const CONVERGENCE_MS = 180_000;

export class MovesScenario implements Scenario, World {
  readonly deployment: Deployment;
  readonly counts: { ok: number; unknown: number } = { ok: 0, unknown: 0 };
  readonly hasFaults: boolean;
  readonly sites: readonly Site[];
  readonly tenants = new Map<string, Tenant>();
  readonly moves = new Map<string, Move>();
  readonly bugs = { triggered: 0, fixed: 0 };
  readonly #enabled: readonly Operation[];
  readonly #jobs: readonly Jobs[];
  readonly #operators: readonly Operators[];
  readonly #backups: Backup[] = [];
  #lastKey = 0;

  constructor(given: SimOptions, parts: SimParts) {
    const random = new SimRandom(given.seed).fork("moves");
    this.hasFaults = random.chance(0.4);
    this.#enabled = OPERATIONS.filter((one) =>
      random.chance(JOBS.some((job) => job === one) ? 0.7 : 0.5)
    );
    const options = withFewerEvents(given, random);
    const deployment = this.deployment = new Deployment(
      this.hasFaults ? options : withoutFaults(options),
      parts,
      (server, host) => this.#siteOf(server).cluster.run(server, host),
    );
    if (this.has("fill")) deployment.maxStateBytes = 400_000;
    if (this.has("limit")) {
      deployment.sharedBytes = random.pick([5_000, 50_000]);
    }
    deployment.mayStop = (reason, server) =>
      this.#siteOf(server).mayStop(reason, server);
    const east = new Site(
      this,
      "east",
      random.pick([3, 3, 3, 3, 3, given.members]),
    );
    const west = new Site(this, "west", random.pick([1, 1, 1, 1, 2, 3]));
    if (this.has("rollOut") && random.chance(0.5)) west.version = 2;
    this.sites = [east, west];
    const charges = new Map<string, string>();
    for (const name of NAMES) {
      const home = random.chance(0.8) ? east : west;
      this.tenants.set(name, new Tenant(this, name, home, charges));
    }
    const jobs = this.#jobs = [...this.tenants.values()].map((one) =>
      new Jobs(this, one)
    );
    this.#operators = this.sites.map((site) =>
      new Operators(this, site, jobs, this.#backups)
    );
    deployment.afterEvent = (server) => {
      const site = this.#siteOf(server);
      if (server.cluster !== site.cluster.name) return;
      site.observe(server);
      for (const { faults } of jobs) faults.observe(site, server);
    };
  }

  has(operation: Operation): boolean {
    return this.#enabled.includes(operation);
  }

  pause(random: SimRandom, maxMs: number): Promise<void> {
    return this.deployment.sleep(random.below(maxMs));
  }

  newKey(prefix: string): string {
    return `${prefix}/${++this.#lastKey}`;
  }

  async deployFix(): Promise<void> {
    await Promise.all(this.#operators.map((one) => one.deployAll()));
  }

  start(): void {
    const { deployment } = this;
    for (const server of deployment.servers) server.start();
    deployment.spawn(() => this.#checkOften());
    for (const operators of this.#operators) operators.start();
    for (const jobs of this.#jobs) {
      const { tenant } = jobs;
      if (tenant.name.length === 1) {
        deployment.spawnUser(() => jobs.run((site) => jobs.create(site)));
      }
      deployment.spawnUser(() => tenant.runClient());
      if (isShop(tenant.name) && this.has("readRemotely")) {
        deployment.spawn(() => tenant.streams.readRemotely(() => tenant.home));
        if (this.has("move")) {
          deployment.spawnUser(() => tenant.streams.writeRemotely(tenant.home));
        }
      }
    }
    deployment.spawnUser(() => this.#startJobs(deployment.random.fork("jobs")));
  }

  async finish(): Promise<void> {
    const [east] = this.#operators;
    const site = present(this.sites[0]);
    const random = this.deployment.random.fork("finish");
    const upgradeAll = async () => {
      if (!this.has("rollOut") && !this.has("rollBack")) return;
      for (const operators of this.#operators) await operators.deployAll(2);
    };
    // Jobs may wait for a release, and operators may still roll it back.
    this.deployment.spawnUser(upgradeAll);
    await this.#runUntilIdle();
    await this.#converge(
      upgradeAll,
      ...this.#jobs.map((jobs) => () => jobs.tidy()),
    );
    const useAll = [...this.tenants.values()].map((one) => () =>
      one.checkEnd()
    );
    await this.#converge(...useAll);
    // After a fault that leaves a quorum, all groups must still serve.
    if (random.chance(0.25)) {
      const { cluster } = site;
      await this.#converge(() =>
        random.chance(0.5) ? cluster.loseServer() : cluster.loseDisk()
      );
      await this.#converge(() => present(east).churn.useAll(), ...useAll);
    }
    for (const { checks } of [...site.lost, site.cluster]) {
      checks.checkHistories();
    }
  }

  async #runUntilIdle(findObstacle = (): string | null => null): Promise<void> {
    const { deployment, sites } = this;
    await deployment.runUntil(
      "convergence",
      CONVERGENCE_MS,
      () =>
        sites.flatMap(({ waiting }) => [...waiting.values()])[0] ??
          deployment.busy("an operator still waits") ?? findObstacle(),
    );
  }

  /**
   * Runs the actors to their end. No draft, reservation, problem or unlisted data
   * may remain.
   */
  async #converge(...actors: (() => Promise<unknown>)[]): Promise<void> {
    for (const actor of actors) {
      this.deployment.spawnUser(async () => void await actor());
    }
    await this.#runUntilIdle(() =>
      this.sites.map(({ cluster }) => cluster.difference())
        .concat(
          [...this.tenants.values()].map(({ streams }) => streams.difference),
        )
        .find((difference) => difference !== null) ?? null
    );
  }

  #siteOf({ cluster }: Server): Site {
    return present(this.sites.find(({ name }) => cluster.startsWith(name)));
  }

  async #checkOften(): Promise<void> {
    for (;;) {
      const ends = this.has("limit")
        ? this.sites.map(({ pairs }) => pairs.begin("limit"))
        : [];
      await this.deployment.sleep(CHECK_MS);
      for (const site of this.sites) site.check();
      for (const tenant of this.tenants.values()) tenant.check();
      for (const end of ends) end();
    }
  }

  async #startJobs(random: SimRandom): Promise<void> {
    const { deployment } = this;
    const kinds = JOBS.filter((kind) => this.has(kind));
    const maxPauseMs = random.pick([2_000, 4_000, 8_000]);
    while (kinds.length > 0) {
      await this.pause(random, random.chance(0.2) ? 100 : maxPauseMs);
      if (deployment.isCalm) return;
      const [kind, jobs] = [random.pick(kinds), random.pick(this.#jobs)];
      // Jobs would otherwise pile up on a tenant that is down.
      if (jobs.isBusy && random.chance(0.6)) continue;
      deployment.spawnUser(() => this.#runJob(kind, jobs, random.fork(kind)));
    }
  }

  async #runJob(
    kind: (typeof JOBS)[number],
    jobs: Jobs,
    random: SimRandom,
  ): Promise<void> {
    const { name, home } = jobs.tenant;
    if (kind === "move") {
      return await jobs.run(async (site) => {
        const ends = this.sites.map(({ pairs }) => pairs.begin("move"));
        const hasMoved = await jobs.movers.move(site);
        for (const end of ends) end(hasMoved);
      });
    }
    if (kind === "create") return await jobs.run((site) => jobs.create(site));
    if (kind === "delete") {
      const force = random.chance(0.3) && home.cluster.mayForce &&
        !this.has("changeHosts");
      await jobs.run((site) => jobs.delete(site, { force }));
      if (random.chance(0.5)) await jobs.run((site) => jobs.create(site));
      return;
    }
    const family = this.#jobs.filter(({ tenant }) =>
      tenant.name[0] === name[0]
    );
    const source = kind === "clone" || !home.cluster.entries.all.has(name)
      ? random.pick(family)
      : jobs;
    const earlier = this.#backups.filter((one) =>
      one.name === source.tenant.name
    );
    const backup = earlier.length > 0 && random.chance(0.6)
      ? random.pick(earlier)
      : await source.backUp(source.tenant.home);
    if (backup === undefined) return;
    this.#backups.push(backup);
    if (kind === "clone") {
      return await this.#cloneAll(
        family.filter((one) => one !== source),
        backup,
      );
    }
    if (kind === "restore" && random.chance(0.7)) {
      await jobs.run((site) => jobs.delete(site));
    }
    const end = kind === "cancel"
      ? random.pick(["cancel", "cancel", "abandon"] as const)
      : undefined;
    await jobs.run((site) =>
      jobs.restore(site, backup, {
        end,
        replace: kind !== "restore" && this.#mayReplace(site, name),
      })
    );
  }

  /** The list may be stale, so some restores find nothing to replace. */
  #mayReplace({ cluster }: Site, name: string): boolean {
    return cluster.entries.all.has(name);
  }

  /** Clones a template several times. Each clone schedules tasks for one instant. */
  async #cloneAll(clones: readonly Jobs[], backup: Backup): Promise<void> {
    const at = present(clones[0]).tenant.nextInstant + 5_000;
    await Promise.all(clones.map((jobs) =>
      jobs.run(async (site) => {
        const { tenant } = jobs;
        const isCloned = await jobs.restore(site, backup, {
          replace: this.#mayReplace(site, tenant.name),
        });
        if (!isCloned || !isShop(tenant.name) || !this.has("runTask")) return;
        await site.attempt(
          tenant.expect(site, "Scheduling a task of"),
          async (catalog) => {
            const shop = catalog.get(tenant.name) as Shop | undefined;
            for (let count = 0; shop && count < 4; count++) {
              await tenant.schedule(shop, at);
            }
          },
        );
      })
    ));
  }
}

/** With a dozen groups on each host, heartbeats would take most of the time. */
function withFewerEvents(
  options: InternalSimOptions,
  random: SimRandom,
): InternalSimOptions {
  const { core, protocol } = options;
  if (random.chance(0.05)) return options;
  const { electionTicks = 10 } = core;
  const heartbeatTicks = Math.floor(electionTicks / 3);
  const everyCount = protocol.snapshots.everyCount &&
    Math.max(5, protocol.snapshots.everyCount);
  return {
    ...options,
    core: { ...core, heartbeatTicks, quiesceTicks: electionTicks },
    protocol: { ...protocol, snapshots: { ...protocol.snapshots, everyCount } },
  };
}

/** A reliable network and disks. Reads stay slow, and so does a replay. */
export function withoutFaults(options: InternalSimOptions): InternalSimOptions {
  const { clock, core, disk, faults, host, protocol } = options;
  return {
    ...options,
    clock: { ...clock, jitterMs: Math.min(clock.jitterMs, 10) },
    core: { ...core, electionTicks: 10, heartbeatTicks: 3, quiesceTicks: 10 },
    disk: {
      ...disk,
      loadFailRate: 0,
      loadMs: Math.min(disk.loadMs, 50),
      spreadMs: Math.min(disk.spreadMs, 5),
    },
    faults: { ...faults, gapMs: 1e9 },
    host: { ...host, idleMs: 0, turnMs: Math.min(host.turnMs, 1) },
    network: CALM_NETWORK,
    protocol: { ...protocol, snapshots: { ...protocol.snapshots, sendMs: 5 } },
  };
}
