/**
 * One run: a world, and the workloads and faults that act on it.
 *
 * @module
 */
import type { GroupId } from "../core/types.ts";
import { SimRandom } from "./base/prng.ts";
import type { AnyWorkload } from "./base/workload.ts";
import { EmptyHosts } from "./faults/empty_hosts.ts";
import { Nemesis } from "./faults/nemesis.ts";
import type { InternalSimOptions } from "./options/options.ts";
import { Autopilots } from "./workloads/autopilots.ts";
import { SimClients } from "./workloads/clients.ts";
import { FeedReader } from "./workloads/feed_reader.ts";
import { Operators } from "./workloads/operators.ts";
import type { SimGroup } from "./world/group.ts";
import { World, type WorldExtras } from "./world/world.ts";

/** Changes the members and the leader of a group during the fault phase. */
export interface Changer {
  start(): void;
  stop(): void;
}

export interface SimulationExtras extends WorldExtras {
  /** Replaces the operators in runs without `protocol.byApi`. */
  readonly newChanger?:
    | ((group: SimGroup, clients: SimClients, random: SimRandom) => Changer)
    | undefined;
}

interface GroupActors {
  readonly clients: SimClients;
  readonly autopilots: Autopilots;
  readonly changer: Changer;
}

export class Simulation extends World {
  /** Two readers of the change feed for each group. */
  readonly readers: readonly FeedReader[];
  /** Lets a test repair its custom faults, before the recovery is checked. */
  repairCustomFaults: (() => Promise<void>) | undefined;
  /** Lets a test inject one more fault, once every member has recovered. */
  lateFault: ((random: SimRandom) => Promise<void>) | undefined;
  /** Lets a test wait for its own work, before the final states are compared. */
  readonly finalChecks: (() => Promise<void>)[] = [];
  readonly #emptyHosts: EmptyHosts;
  readonly #nemesis: Nemesis;
  /** In the order of `groups`. */
  readonly #actors: readonly GroupActors[];

  constructor(
    options: InternalSimOptions,
    workload: AnyWorkload,
    extras: SimulationExtras,
  ) {
    super(options, workload, extras);
    const { random } = this;
    this.#emptyHosts = new EmptyHosts(this, random.fork("empty hosts"));
    this.#nemesis = new Nemesis(this, this.#emptyHosts, random.fork("faults"));
    this.#actors = this.groups.map((group) => {
      const clients = new SimClients(group, group.random.fork("clients"));
      const forCore = group.random.fork("protocol");
      const forApi = random.fork(`operators ${group.group}`);
      const changer = options.protocol.byApi || !extras.newChanger
        ? new Operators(group, clients, forApi)
        : extras.newChanger(group, clients, forCore);
      return { clients, autopilots: new Autopilots(group), changer };
    });
    const forReaders = new SimRandom(options.seed).fork("readers");
    this.readers = [...this.groups, ...this.groups].map((group) =>
      new FeedReader(group, forReaders.fork("reader"))
    );
  }

  get clients(): readonly SimClients[] {
    return this.#actors.map(({ clients }) => clients);
  }

  clientsOf({ group }: { readonly group: GroupId }): SimClients {
    const actors = this.#actors[group - 1];
    if (actors === undefined) throw new Error(`Unknown group ${group}`);
    return actors.clients;
  }

  /**
   * Runs the fault phase.
   *
   * @throws {Violation} If a check fails.
   */
  async runFaults(): Promise<void> {
    const { clock, ticks } = this.options;
    for (const host of this.hosts) host.start();
    for (const clients of this.clients) clients.start();
    for (const reader of this.readers) reader.start();
    const faults = [
      this.#nemesis,
      ...this.#actors.map((actor) => actor.changer),
    ];
    for (const fault of faults) fault.start();
    await this.time.runUntil(ticks * clock.tickMs);
    for (const fault of faults) fault.stop();
    for (const { autopilots } of this.#actors) autopilots.stop();
    this.#emptyHosts.endAdded();
    this.isCalm = true;
  }
}
