/**
 * Tenants are restored, cloned and moved between two clusters, while clients use
 * them and operators change the servers.
 *
 * @module
 */
import type { SimOptions } from "../../../../src/simulator/options/options.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";
import { present } from "../../present.ts";
import { CatalogChecks } from "./catalog_checks.ts";
import { CatalogHosts } from "./catalog_hosts.ts";
import { Deployment, type Server } from "./deployment.ts";
import { type Backup, Tenant } from "./moves_tenant.ts";
import type { Scenario } from "./scenario.ts";

const JOBS = [
  "restore",
  "clone",
  "move",
  "move",
  "moveBack",
  "undo",
  "race",
] as const;
const PAUSE_MS = 2_000;
const CONVERGENCE_MS = 120_000;

export class MovesScenario implements Scenario {
  readonly deployment: Deployment;
  readonly counts: { ok: number; unknown: number } = { ok: 0, unknown: 0 };
  readonly #clusters: readonly [CatalogHosts, CatalogHosts];
  readonly #tenants = new Map<string, Tenant>();

  constructor(options: SimOptions, parts: SimParts) {
    const deployment = this.deployment = new Deployment(
      options,
      parts,
      (server, host) => this.#clusterOf(server).run(server, host),
    );
    const newCluster = (name: string, size: number) =>
      new CatalogHosts(deployment, new CatalogChecks(), {
        name,
        size,
        onStart: (started) =>
          present(this.#tenants.get(started.name)).checkStart(name, started),
      });
    this.#clusters = [
      newCluster("east", 3),
      newCluster("west", deployment.random.pick([1, 1, 2, options.members])),
    ];
    deployment.afterEvent = (server) => {
      const cluster = this.#clusterOf(server);
      for (const one of this.#tenants.values()) one.observe(cluster, server);
    };
  }

  start(): void {
    const { deployment } = this;
    const [east, west] = this.#clusters;
    for (const server of deployment.servers) server.start();
    for (const one of this.#clusters) deployment.spawnUser(() => one.operate());
    deployment.spawnUser(() => this.#manage("a", east, west));
    deployment.spawnUser(() => this.#manage("b", west, east));
  }

  async finish(): Promise<void> {
    const { deployment } = this;
    const [east, west] = this.#clusters;
    const tenants = [...this.#tenants.values()];
    // A cluster has not converged while a draft, a reservation, a fenced group or
    // unlisted data remains.
    const converge = () =>
      deployment.runUntil(
        "convergence",
        CONVERGENCE_MS,
        () =>
          tenants.find(({ problem }) => problem)?.problem ??
            deployment.busy("an operator still waits") ?? east.difference() ??
            west.difference(),
      );
    await converge();
    for (const one of tenants) deployment.spawnUser(() => one.checkEnd());
    await converge();
  }

  #clusterOf({ cluster }: Server): CatalogHosts {
    return present(this.#clusters.find(({ name }) => name === cluster));
  }

  #addTenant(name: string): Tenant {
    const tenant = new Tenant(name, this, this.#clusters);
    this.#tenants.set(name, tenant);
    this.deployment.spawnUser(() => tenant.runClient());
    return tenant;
  }

  /** Runs one job after another on a tenant, each until it has succeeded. */
  async #manage(
    name: string,
    home: CatalogHosts,
    away: CatalogHosts,
  ): Promise<void> {
    const { deployment } = this;
    const random = deployment.random.fork("jobs");
    const tenant = this.#addTenant(name);
    const clone = this.#addTenant(`${name}-clone`);
    const cloneHome = random.pick(this.#clusters);
    const backups: Backup[] = [];
    await tenant.create(home);
    do {
      const job = random.pick(JOBS);
      backups.push(await tenant.backUp(home));
      await deployment.sleep(random.below(PAUSE_MS));
      const backup = random.pick(backups);
      if (job === "restore") await tenant.restore(home, backup);
      else if (job === "clone") await clone.restore(cloneHome, backup);
      else if (job === "race") await clone.race(cloneHome, backup);
      else if (job === "move") {
        await tenant.move(home, away);
        [home, away] = [away, home];
      } else {
        const final = await tenant.backUp(home, { final: true });
        await deployment.sleep(random.below(PAUSE_MS));
        await tenant.restore(job === "undo" ? home : away, final);
        if (job === "moveBack") await tenant.move(away, home);
      }
      deployment.marks.hit(`tenant:${job}`);
    } while (!deployment.isCalm);
  }
}
