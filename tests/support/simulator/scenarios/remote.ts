/**
 * Draws everything that can disturb the order of remote commands at once: aborts,
 * a slow or throwing `authorize`, uneven handlers, distance, restores and moves.
 * `docs/internals/simulator.md` lists the invariants.
 *
 * @module
 */
import type { KvMachine } from "../../../../src/machines/kv/machine.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type {
  InternalSimOptions,
  SimOptions,
} from "../../../../src/simulator/options/options.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";
import { noop } from "../../../../src/util/tasks.ts";
import { present } from "../../present.ts";
import { Deployment, type Server } from "./deployment.ts";
import { withoutFaults } from "./moves.ts";
import { Cluster, type ClusterProgram } from "./moves/cluster.ts";
import { Callers } from "./remote/callers.ts";
import { EntryCount } from "./remote/entry_count.ts";
import { Gateway, MAX_LATE_MS } from "./remote/gateway.ts";
import { observeJournal } from "./remote/journal.ts";
import { Ledger } from "./remote/ledger.ts";
import { Operator } from "./remote/operator.ts";
import { MAX_AUTHORIZE_MS } from "./remote/plans.ts";
import type { Scenario } from "./scenario.ts";

/** What fails in a run, besides `authorize` and the callers' patience. */
const FAULTS = ["none", "none", "network", "network and hosts"] as const;
const MAX_PAUSE_MS = 2_500;
/** After the faults, hosts restart and elect leaders within this time. */
const RECOVERY_MS = 5_000;
const CONVERGENCE_MS = 120_000;

export class RemoteScenario implements Scenario {
  readonly deployment: Deployment;
  readonly counts: Scenario["counts"];
  readonly #hasFaults: boolean;
  readonly #clusters: readonly Cluster[];
  readonly #ledger: Ledger;
  readonly #operator: Operator;
  readonly #callers: Callers;
  readonly #entries = new EntryCount();

  constructor(given: SimOptions, parts: SimParts) {
    const random = new SimRandom(given.seed).fork("remote");
    const faults = random.pick(FAULTS);
    this.#hasFaults = faults !== "none";
    const deployment = this.deployment = new Deployment(
      adjustOptions(given, random, faults === "network and hosts"),
      parts,
      (server, host) => this.#clusterOf(server).run(server, host),
    );
    deployment.spreadLeaders = this.#hasFaults;
    deployment.afterEvent = (server) => this.#clusterOf(server).update(server);
    const ledger = this.#ledger = new Ledger(deployment);
    const program: ClusterProgram = {
      maxGroupBytes: 2 ** 40,
      // The catalog has one type for all its groups.
      newMachine: ({ process }) => observeJournal(process, ledger) as KvMachine,
      onCatalog: (server, catalog) => operator.onCatalog(server, catalog),
      onStart: ({ cluster }, { member }) =>
        this.#entries.watch(cluster, member),
      onDeletion: noop,
      onChange: noop,
      onExit: noop,
    };
    const clusters = this.#clusters = Object
      .entries({ east: 3, west: random.pick([1, 1, 3]) })
      .map(([name, size]) =>
        new Cluster(deployment, { name, size, program, mayHaveWitness: false })
      );
    const gateway = new Gateway(deployment, ledger, {
      home: present(clusters[0]),
      isLossy: this.#hasFaults,
    });
    const shared = { deployment, gateway, ledger };
    const operator = this.#operator = new Operator({ ...shared, clusters });
    const callers = this.#callers = new Callers({ ...shared, operator });
    this.counts = callers.counts;
    callers.isSound = !this.#hasFaults;
    operator.onChange = () => deployment.spawnUser(() => callers.startSeries());
  }

  start(): void {
    const { deployment } = this;
    const random = deployment.random.fork("pauses");
    for (const server of deployment.servers) server.start();
    deployment.spawnUser(async () => {
      await this.#operator.create();
      let isOperating = true;
      deployment.spawnUser(() =>
        this.#operator.run().finally(() => isOperating = false)
      );
      while (isOperating || !deployment.isCalm) {
        await this.#callers.startSeries();
        await deployment.sleep(random.below(MAX_PAUSE_MS));
      }
    });
  }

  async finish(): Promise<void> {
    const { deployment } = this;
    const callers = this.#callers;
    await this.#runToEnd(() => deployment.sleep(0));
    await this.#runToEnd(async () => {
      if (this.#hasFaults) await deployment.sleep(RECOVERY_MS);
      callers.isSound = true;
      await callers.startSeries();
    });
    await this.#runToEnd(async () => {
      await deployment.sleep(MAX_LATE_MS + MAX_AUTHORIZE_MS);
      this.#ledger.checkDurable(await callers.client.queries.last());
    });
    this.#entries.check(this.#ledger.commands.length, this.#hasFaults);
  }

  /** Runs until the actor, and all earlier ones, have ended. */
  async #runToEnd(actor: () => Promise<void>): Promise<void> {
    const { deployment } = this;
    deployment.spawnUser(actor);
    await deployment.runUntil(
      "convergence",
      CONVERGENCE_MS,
      () => deployment.busy("a caller or the operator still waits"),
    );
  }

  #clusterOf({ cluster }: Server): Cluster {
    return present(this.#clusters.find(({ name }) => name === cluster));
  }
}

/** The hosts have enough capacity, and are up to 15 ms apart. */
function adjustOptions(
  given: InternalSimOptions,
  random: SimRandom,
  hasHostFaults: boolean,
): InternalSimOptions {
  const options = withoutFaults(given);
  const { core, faults, host, network, protocol, ticks } = options;
  const everyCount = random.pick([0, 50]);
  return {
    ...options,
    ticks: Math.ceil(ticks / 3),
    core: { ...core, maxAppendBytes: 1 << 20, maxCommittedBytes: 4 << 20 },
    faults: hasHostFaults ? { ...faults, gapMs: 2_000, lastMs: 3_000 } : faults,
    host: { ...host, realParts: false },
    network: { ...network, minDelayMs: random.pick([1, 1, 15]) },
    protocol: { ...protocol, snapshots: { ...protocol.snapshots, everyCount } },
  };
}
