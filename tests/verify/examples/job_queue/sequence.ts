/**
 * A random sequence of operations and crashes.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { present } from "../../../support/present.ts";
import { Random } from "../../../support/random.ts";
import { sleep } from "../../../support/waiting.ts";
import type { Clients } from "../../../support/e2e/examples/job_queue/clients.ts";
import { Operator } from "../../../support/e2e/examples/job_queue/operator.ts";
import {
  MAX_SERVERS,
  type Server,
  type Servers,
} from "../../../support/e2e/examples/job_queue/servers.ts";

/** The number of operations after the bootstrap. */
const LENGTH = 5;
/** A join or a bootstrap usually ends within this time after its beginning. */
const JOIN_MS = 600;

/** The seed decides the operations, but not the timing of the processes. */
export class Sequence {
  /** The operations so far. */
  readonly steps: string[] = [];
  readonly #servers: Servers;
  readonly #clients: Clients;
  readonly #operator: Operator;
  readonly #random: Random;

  constructor(seed: number, servers: Servers, clients: Clients) {
    this.#servers = servers;
    this.#clients = clients;
    this.#random = new Random(seed);
    this.#operator = new Operator(servers, clients);
    this.#operator.disturb = (empty) => this.#disturb(empty);
  }

  /** @throws {Error} After a violation, or if the cluster does not recover. */
  async run(): Promise<void> {
    const size = this.#pick([1, 2, 3, 3, 3, 3]);
    this.#clients.start();
    this.#note(`bootstrap ${size}`);
    await this.#operator.grow(this.#servers.all.slice(0, size));
    for (let count = 0; count < LENGTH; count++) {
      await this.#clients.progress();
      await this.#pick(this.#choices())();
    }
    await this.#clients.progress();
    await this.#operator.finish();
  }

  /** Returns the operations that the cluster can survive with its size. */
  #choices(): (() => Promise<unknown>)[] {
    const operator = this.#operator;
    const { all, members } = this.#servers;
    const onMember =
      (name: string, run: (it: Server) => Promise<void>) => async () => {
        const [who, server] = await this.#pickMember();
        this.#note(`${name} ${who}`);
        await run(server);
      };
    const named = (name: string, run: () => Promise<unknown>) => () => {
      this.#note(name);
      return run();
    };
    const grow = () => {
      const spare = all.filter((it) => !members.includes(it));
      const added = spare.slice(0, this.#pick([1, 2]));
      this.#note(`grow to ${members.length + added.length}`);
      return operator.grow(added);
    };
    const wipe = onMember("wipe", (it) => operator.wipe(it));
    return [
      onMember("snapshot", (it) => operator.snapshot(it)),
      onMember("kill", (it) => this.#crash([it])),
      named("kill all", () => this.#crash(members)),
      named("restore", () => operator.backUpAndRestore()),
      ...members.length < MAX_SERVERS ? [grow] : [],
      ...members.length < 3 ? [grow, grow] : [
        wipe,
        wipe,
        named("restart all", () => operator.restartAll()),
        named(
          "kill a majority",
          () => this.#crash(members.slice(0, members.length / 2 + 1)),
        ),
      ],
      ...members.length < 2 ? [] : [
        onMember(
          "transfer from",
          (it) =>
            operator.transfer(
              it,
              this.#pick(members.filter((other) => other !== it)),
            ),
        ),
        onMember("remove", (it) => operator.remove(it)),
        onMember("remove and re-add", async (it) => {
          await operator.remove(it);
          await operator.grow([it]);
        }),
      ],
    ];
  }

  /** Sometimes kills processes while the empty servers bootstrap or join. */
  async #disturb(empty: readonly Server[]): Promise<void> {
    if (this.#random.chance(0.4)) return;
    const { members } = this.#servers;
    const newcomer = this.#pick(empty);
    const victims = this.#pick([[newcomer], [this.#pick(members)], members]);
    const delayMs = Math.floor(JOIN_MS * this.#random.next() ** 2);
    const ids = victims.map(({ id }) => id).join("+");
    this.#note(`(kill ${ids} after ${delayMs} ms)`);
    // The start of a process can take long, so count from its first file.
    const hasBegun = () => empty.every(({ data }) => existsSync(data));
    await this.#servers.until("see the new directories", hasBegun, 10);
    await sleep(delayMs);
    await this.#crash(victims);
  }

  async #crash(victims: readonly Server[]): Promise<void> {
    await this.#servers.kill(victims.map(({ id }) => id));
    // After a long pause, the others have elected a leader and moved on.
    await sleep(this.#pick([0, 0, 1_200]));
    for (const server of victims) this.#servers.start(server);
    await this.#operator.settle();
  }

  async #pickMember(): Promise<[string, Server]> {
    const placed = await this.#operator.members();
    const any = this.#pick(this.#servers.members);
    return this.#random.chance(0.4)
      ? ["the leader", present(placed.find(({ leader }) => leader)).server]
      : [`server ${any.id}`, any];
  }

  #pick<T>(items: readonly T[]): T {
    return present(items[this.#random.below(items.length)]);
  }

  #note(step: string): void {
    this.steps.push(step);
    this.#servers.note(`== ${step}`);
  }
}
