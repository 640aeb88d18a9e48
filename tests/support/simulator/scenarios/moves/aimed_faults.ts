/**
 * Faults at the hidden steps of a restore or a move, which random faults would
 * rarely hit.
 *
 * @module
 */
import { draftOf, groupOf } from "../../../../../src/catalog/list/entries.ts";
import { RaftError } from "../../../../../src/contracts/errors.ts";
import type { GroupId } from "../../../../../src/core/types.ts";
import { LocalGroup } from "../../../../../src/host/local_group.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import { linksOf } from "../../../../../src/simulator/platform/network.ts";
import { getOrAdd } from "../../../../../src/util/maps.ts";
import type { MoveStage } from "../../marks.ts";
import type { Server } from "../deployment.ts";
import type { Site, World } from "./site.ts";
import type { Tenant } from "./tenant.ts";

/** Long enough for the catalog's leader to cancel a draft. */
const ISOLATION_MS = 8_000;
/** Only moves pass these stages, so they come up less often than the others. */
const MOVER_STAGES: readonly MoveStage[] = ["fencing", "fenced", "decided"];

export class AimedFaults {
  /** The servers of the operators' latest calls. */
  readonly called = new Map<Site, Server>();
  readonly #world: World;
  readonly #tenant: Tenant;
  readonly #random: SimRandom;
  readonly #rate: number;
  /** The servers that have received each draft. */
  readonly #holders = new Map<string, Set<Server>>();
  readonly #reached = new Set<string>();
  /** The latest revision of each site's list that was examined. */
  readonly #observed = new Map<Site, number>();
  readonly #draftName: string;
  #mover = new AbortController();

  constructor(world: World, tenant: Tenant) {
    this.#world = world;
    this.#tenant = tenant;
    this.#draftName = draftOf(tenant.name);
    this.#random = world.deployment.random.fork(`faults of ${tenant.name}`);
    this.#rate = world.hasFaults ? this.#random.pick([0.02, 0.05, 0.15]) : 0;
  }

  /** Aborts when the operator's program crashes. */
  get signal(): AbortSignal {
    if (this.#mover.signal.aborted) this.#mover = new AbortController();
    return this.#mover.signal;
  }

  draw(weight = 1): boolean {
    return !this.#world.deployment.isCalm &&
      this.#random.chance(this.#rate * weight);
  }

  /** Follows the steps of a restore, after each event of a server. */
  observe(site: Site, server: Server): void {
    const { cluster } = site;
    const { name } = this.#tenant;
    const { all, revision } = cluster.entries;
    const isSame = this.#observed.get(site) === revision;
    if (isSame && !all.has(this.#draftName)) return;
    this.#observed.set(site, revision);
    const [entry, draft] = [all.get(name), all.get(this.#draftName)];
    if (entry?.stage === "deleting") this.#reach("deleting", site, entry.group);
    if (entry?.stage === "active" && entry.isRestored) {
      if (this.#reach("promoted", site, entry.group)) {
        this.#tenant.writeEverywhere();
      }
    }
    if (draft?.stage !== "restoring" && draft?.stage !== "accepted") return;
    const { group, stage } = draft;
    const holders = getOrAdd(this.#holders, site.name + group, () => new Set());
    if (
      !holders.has(server) && server.host?.member(group)?.status().lastIndex
    ) {
      if (holders.add(server).size === 2) this.inject("replicating", site);
    }
    const isNew = this.#reach(stage, site, group);
    if (stage === "restoring") return;
    const areFixed = !this.#world.has("changeHosts") && site.epoch === 0;
    if (isNew && areFixed && holders.size <= cluster.servers.length / 2) {
      fail("catalog", `Group ${group} was accepted with data on a minority`);
    }
    const old = server.host?.member(groupOf(entry) ?? 0);
    if (old instanceof LocalGroup && old.isStopping()) {
      this.#reach("switching", site, group);
    }
  }

  /** Returns true the first time that a group is seen at a stage. */
  #reach(stage: MoveStage, site: Site, group: GroupId): boolean {
    const key = `${site.name} ${group} ${stage}`;
    if (this.#reached.has(key)) return false;
    this.#reached.add(key);
    this.inject(stage, site);
    return true;
  }

  /** May crash the operator's program, a host or a cluster, or isolate a host. */
  inject(stage: MoveStage, site: Site): void {
    if (!this.draw(MOVER_STAGES.includes(stage) ? 4 : 1)) return;
    const { deployment, sites } = this.#world;
    const { marks, network } = deployment;
    const random = this.#random;
    const kind = random.pick(
      ["hostCrashed", "hostCrashed", "hostIsolated", "moverCrashed"] as const,
    );
    const target = random.chance(0.8) ? site : random.pick(sites);
    const { servers } = target.cluster;
    const server = random.chance(0.7) && this.called.get(target) ||
      random.pick(servers);
    deployment.spawn(async () => {
      await this.#world.pause(random, random.pick([0, 10, 100]));
      if (deployment.isCalm) return;
      marks.hit(`${kind}:${stage}`);
      if (kind === "moverCrashed") {
        const options = { outcome: "unknown" } as const;
        this.#mover.abort(
          new RaftError("stopped", "The mover has crashed", options),
        );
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
        await this.#world.pause(random, ISOLATION_MS);
        network.heal(links);
      }
    });
  }
}
