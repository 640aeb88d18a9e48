/**
 * The servers, their network and their clients. A cluster only moves forward.
 *
 * @module
 */
import { isRaftError } from "../../../mod.ts";
import { VirtualClock } from "./clock.ts";
import type { ClientRequest, Frame } from "./frame.ts";
import { Network } from "./network.ts";
import { type Action, MAX_MEMBERS, type Setup } from "./script.ts";
import { addressOf, type Group, Server } from "./server.ts";

const KEYS = "xyz";

export class Cluster {
  readonly #setup: Setup;
  readonly #clock: VirtualClock;
  readonly #network: Network;
  readonly #servers: Server[] = [];
  #requests: readonly ClientRequest[] = [];
  #writes = 0;
  #failure: Error | undefined;

  constructor(setup: Setup) {
    this.#setup = setup;
    this.#clock = new VirtualClock(setup.seed);
    this.#network = new Network(this.#clock);
    for (let id = 1; id <= setup.size; id++) {
      this.#spawn(() => this.#startServer(id));
    }
  }

  /** The next time at which something happens by itself. */
  get nextTime(): number {
    return this.#clock.nextTime;
  }

  async runUntil(time: number): Promise<Frame> {
    await this.#clock.runUntil(time);
    if (this.#failure !== undefined) throw this.#failure;
    return {
      time,
      members: await Promise.all(this.#servers.map((it) => it.capture())),
      flights: this.#network.flights,
      cuts: this.#network.cuts,
      requests: this.#requests,
    };
  }

  /** Ignores an action that does not apply, such as a second crash. */
  act(action: Action): Promise<Frame> {
    this.#spawn(async () => await this.#perform(action));
    return this.runUntil(this.#clock.now());
  }

  /** Starts work that nobody can await, because it needs the clock to move. */
  #spawn(work: () => Promise<void>): void {
    this.#clock.schedule(() =>
      work().catch((error) => this.#failure ??= error)
    );
  }

  #perform(action: Action): void | Promise<void> {
    const id = action[1];
    const server = this.#servers[id - 1];
    switch (action[0]) {
      case "write":
        return this.#write(id);
      case "add":
        return this.#addMember(id);
      case "crash":
        return server?.crash();
      case "restart":
        return server && this.#startServer(id);
      case "campaign":
        return server?.campaign();
      case "cut":
        return this.#network.cut(id, action[2]);
      case "heal":
        return this.#network.heal(id, action[2]);
      case "drop":
        return this.#network.drop(id);
    }
  }

  #startServer(id: number): Promise<void> {
    const server = this.#servers[id - 1] ??= new Server(id, this.#setup);
    return server.start(this.#clock, this.#network.transport());
  }

  #write(via: number): Promise<void> {
    const key = KEYS[this.#writes % KEYS.length];
    const command = `${key}=${++this.#writes}`;
    return this.#request(command, via, (group) => group.propose(command));
  }

  async #addMember(via: number): Promise<void> {
    const conf = this.#servers[via - 1]?.group?.status().conf;
    if (conf === undefined) return;
    // After a failed attempt, the next one is for the same server.
    const id = Math.max(conf.addresses.length, this.#setup.size) + 1;
    if (id > MAX_MEMBERS) return;
    await this.#startServer(id);
    const add = [{ id, address: addressOf(id), role: "staging" as const }];
    await this.#request(
      `add S${id}`,
      via,
      (it) => it.changeMembership({ add }),
    );
  }

  async #request(
    label: string,
    via: number,
    call: (group: Group) => Promise<{ readonly index: number }>,
  ): Promise<void> {
    const at = this.#requests.length;
    const report = (outcome: ClientRequest["outcome"], detail: string) => {
      const request = { label, via, outcome, detail };
      this.#requests = this.#requests.toSpliced(at, 1, request);
    };
    const group = this.#servers[via - 1]?.group;
    if (group === undefined) return report("refused", "member is down");
    report("pending", "");
    try {
      report("committed", `index ${(await call(group)).index}`);
    } catch (error) {
      if (!isRaftError(error)) throw error;
      report(error.outcome === "unknown" ? "unknown" : "refused", error.code);
    }
  }
}
