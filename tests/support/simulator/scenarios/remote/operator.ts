/**
 * Restores and moves the group of the scenario `remote`, and repeats each step
 * until it succeeds.
 *
 * @module
 */
import {
  runMover,
  type RunStep,
} from "../../../../../src/admin/client/move/mover.ts";
import { HostView } from "../../../../../src/admin/cluster/host_view.ts";
import { CATALOG_GROUP } from "../../../../../src/catalog/list/entries.ts";
import type { Catalog } from "../../../../../src/catalog/types.ts";
import { isRaftError, RaftError } from "../../../../../src/contracts/errors.ts";
import type { AnyGroup } from "../../../../../src/host/raft_group.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { present } from "../../../present.ts";
import type { Deployment, Server } from "../deployment.ts";
import { readChunks, toStream } from "../moves/chunks.ts";
import { CALL_MS, type Cluster } from "../moves/cluster.ts";
import type { Gateway } from "./gateway.ts";
import { GROUP_NAME } from "./journal.ts";
import type { Ledger } from "./ledger.ts";

const WAIT = { timeoutMs: CALL_MS };
const RETRY_MS = 200;
/** After this time, the new copy of the group has a leader, and clients have found it. */
const SETTLE_MS = 2_000;

type Work<T> = (catalog: Catalog<AnyGroup>, view: HostView) => Promise<T>;

interface OperatorParts {
  readonly deployment: Deployment;
  readonly clusters: readonly Cluster[];
  readonly gateway: Gateway;
  readonly ledger: Ledger;
}

export class Operator {
  /** How often clients have been led to another copy of the group. */
  readonly counts = { move: 0, restore: 0 };
  /** Called shortly before the group stops serving. */
  onChange = (): void => {};
  readonly #parts: OperatorParts;
  readonly #random: SimRandom;
  readonly #views = new WeakMap<object, HostView>();
  #busyUntil = Infinity;
  #lastKey = 0;

  constructor(parts: OperatorParts) {
    this.#parts = parts;
    this.#random = parts.deployment.random.fork("operator");
  }

  onCatalog({ host, process }: Server, catalog: Catalog<AnyGroup>): void {
    const view = new HostView(present(host), CATALOG_GROUP);
    view.adopt(catalog.member);
    view.pause = (ms) => process.outside(this.#parts.deployment.sleep(ms));
    this.#views.set(catalog, view);
  }

  wasBusySince(time: number): boolean {
    return time < this.#busyUntil;
  }

  async create(): Promise<void> {
    await this.#retry((catalog) =>
      catalog.create(GROUP_NAME, { ...WAIT, ifMissing: true })
    );
    this.#rest();
  }

  /** Restores and moves the group at least once each, in any order. */
  async run(): Promise<void> {
    const random = this.#random;
    const kinds = ["move", "restore"] as const;
    const extra = random.chance(0.5) ? [random.pick(kinds)] : [];
    for (const kind of random.shuffle([...kinds, ...extra])) {
      await this.#pause(4_000);
      await (kind === "move" ? this.#move() : this.#restore());
      this.#rest();
    }
  }

  #rest(): void {
    this.#busyUntil = this.#parts.deployment.time.now + SETTLE_MS;
  }

  #pause(maxMs: number): Promise<void> {
    return this.#parts.deployment.sleep(this.#random.below(maxMs));
  }

  async #restore(): Promise<void> {
    const { deployment: { time }, ledger } = this.#parts;
    const from = time.now;
    const chunks = await this.#retry(async (catalog) =>
      readChunks(
        await present(await catalog.open(GROUP_NAME, WAIT)).backup(WAIT),
      )
    );
    await this.#pause(this.#random.pick([1, 2_000]));
    this.#busyUntil = Infinity;
    this.onChange();
    const idempotencyKey = `restore ${++this.#lastKey}`;
    await this.#retry((catalog) =>
      catalog.create(GROUP_NAME, {
        ...WAIT,
        backup: toStream(chunks),
        idempotencyKey,
        replace: true,
        timers: "keep",
      })
    );
    ledger.discarded.push({ from, through: time.now });
    this.counts.restore++;
  }

  async #move(): Promise<void> {
    const { clusters, deployment, gateway } = this.#parts;
    const from = gateway.home;
    const to = present(clusters.find((cluster) => cluster !== from));
    const redirect = () => {
      if (gateway.home !== to) this.counts.move++;
      gateway.home = to;
    };
    // Otherwise, the previous cluster refuses calls for a while.
    const isPrompt = this.#random.chance(0.7);
    const stepsOf = (cluster: Cluster): RunStep => (step, input) => {
      if (step === "fence") this.onChange();
      if (step === "finish" && isPrompt) redirect();
      return this.#call<unknown>(
        cluster,
        (_, { moves }) => present(moves)[step](GROUP_NAME, input as never),
      ) as never;
    };
    this.#busyUntil = Infinity;
    await this.#repeat(() =>
      runMover({
        name: GROUP_NAME,
        id: `move ${++this.#lastKey}`,
        source: stepsOf(from),
        destination: stepsOf(to),
        findResponder: () => Promise.resolve(undefined),
        urls: to.name,
        cancel: false,
        force: false,
        lost: [],
        copy: async (plan) => {
          const chunks = await this.#call(from, async (catalog, view) => {
            await catalog.open("none", WAIT);
            const member = view.find(plan.group);
            if (member) return await readChunks(await member.backup(WAIT));
            throw new RaftError("unknownGroup", "It does not run here");
          });
          await this.#call(
            to,
            (_, { moves }) =>
              present(moves).receive(GROUP_NAME, plan, {
                ...WAIT,
                backup: toStream(chunks),
              }),
          );
        },
        progress: () => {},
        sleep: (ms) => deployment.sleep(ms),
      })
    );
    if (!isPrompt) await this.#pause(1_000);
    redirect();
  }

  #retry<T>(work: Work<T>): Promise<T> {
    return this.#repeat(() => this.#call(this.#parts.gateway.home, work));
  }

  async #repeat<T>(attempt: () => Promise<T>): Promise<T> {
    for (;; await this.#parts.deployment.sleep(RETRY_MS)) {
      try {
        return await attempt();
      } catch (error) {
        if (!isRaftError(error)) throw error;
      }
    }
  }

  /** Calls a random host of a cluster. */
  async #call<T>(cluster: Cluster, work: Work<T>): Promise<T> {
    await this.#pause(20);
    const server = this.#random.pick(cluster.servers);
    const catalog = cluster.catalogOf(server);
    const outcome = catalog && await server.call(
      2 * CALL_MS,
      () => work(catalog, present(this.#views.get(catalog))),
    );
    if (outcome?.type === "ok") return outcome.value;
    if (outcome?.type === "failed") throw outcome.error;
    throw new RaftError("unreachable", "The host is down", {
      outcome: "unknown",
    });
  }
}
