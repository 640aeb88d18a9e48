/**
 * Clients that watch a simulated key-value store.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import {
  internalsOf,
  setInternals,
} from "../../../../src/contracts/machine_internals.ts";
import { describeBoth } from "../../../../src/testing/describe_data.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import {
  type KvMachine,
  type KvRevision,
  lockKey,
} from "../../../../src/machines/kv/mod.ts";
import type { KvWatchFilter } from "../../../../src/machines/kv/queries.ts";
import type { MemberId } from "../../../../src/core/types.ts";
import type { SimRandom } from "../../../../src/simulator/mod.ts";

/** Probability per event that a client switches members. */
const MOVE_RATE = 0.005;

interface WatchClient {
  readonly filter: KvWatchFilter;
  /** The revisions that the client has received. */
  readonly received: KvRevision[];
  /** The revision of the last change that the client has received. */
  last: number;
  /** No change up to this revision is missing. */
  through: number;
  /** False if the client has missed compacted changes. */
  isComplete: boolean;
  connection: Connection | undefined;
}

interface Connection {
  readonly member: MemberId;
  readonly machine: KvMachine;
  readonly ending: AbortController;
  /** Results of the watch that were not checked yet. */
  readonly arrived: (KvRevision | { readonly compacted: number })[];
}

/**
 * Clients that often switch members. They must see each change once and in
 * order.
 */
export class WatchClients {
  readonly #random: SimRandom;
  readonly #machines: ReadonlyMap<MemberId, KvMachine>;
  /** A machine that has applied all commands and keeps all changes. */
  readonly #reference: KvMachine;
  readonly #clients: readonly WatchClient[];
  /** For each machine, how many watches wait for its host's budget. */
  readonly #delayed = new WeakMap<KvMachine, { count: number }>();
  /** True once the hosts no longer run turns. */
  #isFinishing = false;
  /** Number of resumed watches. */
  resumedCount = 0;

  constructor(
    random: SimRandom,
    machines: ReadonlyMap<MemberId, KvMachine>,
    reference: KvMachine,
  ) {
    this.#random = random;
    this.#machines = machines;
    this.#reference = reference;
    const filters = [{}, { prefix: "plain/" }, { key: lockKey("red") }];
    this.#clients = filters.map((filter) => ({
      filter,
      received: [],
      last: 0,
      through: 0,
      isComplete: true,
      connection: undefined,
    }));
  }

  /**
   * All revisions, as the first client saw them. `undefined` if this client has
   * missed compacted changes.
   */
  get all(): readonly KvRevision[] | undefined {
    const [first] = this.#clients;
    return first?.isComplete === true ? first.received : undefined;
  }

  /** Must be called before a host starts the machine. */
  observe(machine: KvMachine): void {
    const internals = internalsOf(machine);
    const delayed = { count: 0 };
    this.#delayed.set(machine, delayed);
    setInternals(machine, {
      ...internals,
      shareBudget: (budget) =>
        internals.shareBudget({
          get hasTime() {
            return budget.hasTime;
          },
          resume: (work, weight) => {
            if (this.#isFinishing) return Promise.resolve(work());
            delayed.count++;
            return budget.resume(work, weight).finally(() => delayed.count--);
          },
        }),
    });
  }

  /** Checks the changes that clients have received during the last event. */
  check(): void {
    if (this.#machines.size === 0) return;
    for (const client of this.#clients) {
      const { connection } = client;
      if (connection !== undefined) this.#receive(client, connection);
      const isBroken = client.connection === undefined ||
        this.#machines.get(client.connection.member) !==
          client.connection.machine;
      if (isBroken || this.#random.chance(MOVE_RATE)) {
        this.#connect(client, this.#random.pick([...this.#machines.keys()]));
      }
    }
  }

  /** Lets all clients read the remaining changes from a member. */
  async finish(id: MemberId): Promise<void> {
    this.#isFinishing = true;
    for (const client of this.#clients) {
      this.#connect(client, id);
      // If changes were compacted, the client must connect a second time.
      for (let attempt = 0; attempt < 2; attempt++) {
        await new Promise((resolve) => setImmediate(resolve));
        const { connection } = client;
        if (connection !== undefined) this.#receive(client, connection);
        if (client.connection === undefined) this.#connect(client, id);
      }
      client.connection?.ending.abort();
      expectEqual(
        "The last revision of a watch",
        client.through,
        this.#reference.revision,
      );
    }
  }

  #connect(client: WatchClient, id: MemberId): void {
    const machine = this.#machines.get(id);
    client.connection?.ending.abort();
    client.connection = undefined;
    if (machine === undefined) return;
    if (client.last > 0) this.resumedCount++;
    const ending = new AbortController();
    const arrived: Connection["arrived"] = [];
    client.connection = { member: id, machine, ending, arrived };
    client.through = client.last;
    const { filter, last: after } = client;
    const { signal } = ending;
    void (async () => {
      for await (const one of machine.watch({ ...filter, after, signal })) {
        arrived.push(one);
      }
    })();
  }

  #receive(client: WatchClient, { arrived, machine }: Connection): void {
    const { filter } = client;
    for (const one of arrived.splice(0)) {
      if ("compacted" in one) {
        if (one.compacted <= client.last) {
          throw new Error(
            `A watch after revision ${client.last} ended, although only the changes up to ${one.compacted} are compacted`,
          );
        }
        // Simulate a client that lists the keys at this revision and then
        // watches the later changes.
        client.last = client.through = one.compacted;
        client.isComplete = false;
        client.connection = undefined;
        return;
      }
      const [expected] = this.#reference.changesAfter(client.through, filter) ??
        [];
      expectEqual("The next change of a watch", one, expected);
      client.last = client.through = one.revision;
      client.received.push(one);
    }
    if (machine.revision <= client.through) return;
    const isDelayed = this.#delayed.get(machine)?.count !== 0;
    if (isDelayed && !this.#isFinishing) return;
    const [missing] = this.#reference.changesAfter(client.through, filter) ??
      [];
    if (missing !== undefined && missing.revision <= machine.revision) {
      throw new Error(
        `A watch has not reported revision ${missing.revision}, which the member has reached`,
      );
    }
    client.through = machine.revision;
  }
}

/** @throws {Error} If the values differ. `what` names the value. */
export function expectEqual(
  what: string,
  found: unknown,
  expected: unknown,
): void {
  if (isSame(found, expected)) return;
  const [one, other] = describeBoth(found, expected);
  throw new Error(`${what} is ${one}, expected ${other}`);
}
